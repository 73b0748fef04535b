"""The state machine of a running group, with its sessions, versions, watches and timers.

* `host` owns the parts below, and `apply` feeds them the committed entries.
* `kind` is the interface to the two kinds of machine, and `kind_choice` selects one.
* `replay/` is the kind that runs every command on every member.
* `executor` decides with the `session_table` which commands count. `columns` is its input.
"""
