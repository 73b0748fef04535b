"""Views that let a command use stored rows as if they were a dict, set, deque or `Table`."""
