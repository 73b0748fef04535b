"""Convert the backups of a group that mosaik 0.12.0 has run, so that this release restores them.

Only `mosaik log convert` imports this package.

Theory of operation
-------------------
A log is converted entry by entry, because a snapshot lacks the acknowledged commands after it. No command
runs. `run` reads the backups three times, as streams:

1. It verifies them, and `choice` finds the log of each group that has everything acknowledged.
2. It converts those logs and keeps only their headers, which have the digest of the snapshot and the checksum
   of the last entry. Whatever cannot be converted exactly is refused here, before a file exists.
3. It converts them again, and writes each after its header.

`old_formats` reads what has changed. `log` converts one log, with `spec` for the spec of its machine and
`rows` for the state of a `Machine`. Such a machine's spec is made by `description`, which needs its code,
and by `deleted`. `times` and `tags` convert the two kinds of value that have a new form.
"""
