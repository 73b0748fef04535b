"""A `Machine` in a running group: the leader runs its commands, and every member applies their effects.

* `kind` is the replica's interface to the machine. It creates the objects below.
* `leader/` runs commands, migrations and timers.
* `executor` applies the logged effects, with the `migration_parts`.
* `code` compares the class with the machine specs in the log, and `spec_builder` makes the next one.
  `default_edits` checks the defaults in the class.
* `paging` moves rows to a file, and `unfinished` finds deleted data that tasks and timers hold.
* `applied_tasks` is what an operator sees of the tasks.
"""
