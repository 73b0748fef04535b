"""``mosaik execute --rows``, which applies a command for each row of a file.

A `RowFile` of the module `files` reads the rows, `commands` converts them to commands, and `run`
submits the commands and reports the outcome.
"""
