"""Read the rows of a `Machine` as an operator sees them: by the recorded schema, and with secrets masked.

A member and the tools that read a backup share this code, so both give the same answer.

* `values` decodes without the application's classes, and `masks` hides the secrets. `attributes` joins them.
* `text` converts a value for people, and `plain` for an export.
* `conditions` tests a row, after `pruning` has cut it down. `operands` reads the value of a condition.
* `search` finds the matching rows, among those that `planner` picks by the key or an index.
"""
