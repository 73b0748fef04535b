"""Writes the attributes of a `State` as files that other tools, and ``mosaik execute --rows``, can read.

`plain` removes the stand-ins from values, `table` arranges them in `columns`, `formats` encodes those, and
`directory` creates the files.
"""
