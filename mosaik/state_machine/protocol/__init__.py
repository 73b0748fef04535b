"""What a group requires of a state machine, and what it offers to one.

* `state_machine` has the base class. `calls` and `context` have the types of its arguments.
* `internals` has what only mosaik asks of a machine, including its `timers` and its `value_limit`.
* `inherited_snapshots` decides whether a subclass of a built-in machine can take snapshots.
* `schema_change` describes a difference between two releases of a machine.
* `events`, `holds` and `keys` are the events that a machine may publish, and how readers select them.
* `isolation` shields a machine from context variables, and `factory` creates one from its name.
* `call_health` and `error_site` describe slow and failing calls.
* `returned` is the interface through which the results and events of a `Machine` are read.
"""
