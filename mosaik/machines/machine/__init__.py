"""`Machine`: a plain class whose state is rows, and whose effects are replicated.

* `base` has the class itself, `metaclass` guards its attributes, and `context` has what a command knows.
* `declarations/` reads the body of a subclass.
* `rows/` holds the state, `cells` converts its values, and `views/` presents it as containers.
* `evaluation/` turns a command into effects, and `indexes/` adds those of each `IndexOf`.
* `checks/` finds the stored values that a schema does not allow.
* `sweeps/` works on all rows of an attribute in slices, for indexes, retired fields and backfills.
* `tasks/` has the calls that a command enqueues, and that run after its commit.
* `replication/` runs both at the leader of a group, and applies the effects on every member.

The core imports nothing from this package.
"""
