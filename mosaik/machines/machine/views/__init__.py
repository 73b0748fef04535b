"""What a command or query sees in place of a dict, set, deque or `Table` that has a row per element."""
