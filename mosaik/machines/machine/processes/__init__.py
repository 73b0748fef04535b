"""The child processes of tasks with ``process=True``.

Theory of operation
-------------------
A child is a new interpreter, because a fork would copy the locks of the node's threads. It imports the
machine, and then runs one function at a time. The node and the child take turns on two pipes: each of the
`messages` gets exactly one in reply. A child that is interrupted in its turn is killed, and never reused.
It belongs to a `ProcessTree`, so it ends with the node however that ends, and so does what it has started.

`pool` decides which child runs a call, `handle` is the node's side of one child, and `child` is the other.

The pool of `concurrent.futures` breaks as a whole if one process is killed. Pebble's and AnyIO's can end one
call, but have no channel from a running function to its caller, which ``run.group`` needs.
"""
