"""What a group requires of a state machine, and what it offers to one.

* `state_machine` has the base class. `calls` and `context` have the types of its arguments.
* `events`, `holds` and `keys` are the events that a machine may publish, and how readers select them.
* `isolation` shields a machine from context variables, and `factory` creates one from its name.
"""
