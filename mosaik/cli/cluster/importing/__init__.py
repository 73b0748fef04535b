"""``mosaik execute --rows``: `files` reads rows, `cells` and `commands` convert them, and `run` reports."""
