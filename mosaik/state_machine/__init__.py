"""What a group needs of any state machine. The machines that applications use are in `mosaik.machines`.

* `protocol/` has the base class `StateMachine`, and the types of its arguments and events.
* `values/` copies and encodes state and results.
* `noop` is the machine of a group that was given none.
"""
