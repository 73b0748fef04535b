"""A `StateMachine` in a running group: the log holds its commands, and every member runs them.

* `kind` is what the replica sees of it. It builds the parts below.
* `executor` calls the machine.
* `leader` appends commands as they are, and runs the machine's timers with a `clock`.
* `repeats` lets the leader log a repeated command without its payload.
"""
