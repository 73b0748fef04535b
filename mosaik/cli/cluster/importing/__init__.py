"""``mosaik execute --rows``, which applies a command for each row of a file.

A `RowFile` of the module `files` reads the rows, `survey` settles how each column is read, `commands`
converts the rows to commands, and `run` submits the commands and reports the outcome.
"""
