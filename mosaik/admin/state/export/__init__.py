"""Writes the attributes of a `State` as files that other tools, and ``mosaik execute --rows``, can read.

`plain` converts the values to plain Python types, `table` arranges them in `columns`, `formats` encodes the
tables, and `directory` creates the files.
"""
