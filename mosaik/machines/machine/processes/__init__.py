"""The child processes of tasks with ``process=True``.

Theory of operation
-------------------
A child is a new interpreter, because a fork would copy the locks of the node's threads. It imports the
machine, and then runs one function at a time. The node and the child take turns on two pipes: each of the
`messages` gets exactly one in reply. A child that is interrupted in its turn is killed, and never reused.
It belongs to a `ProcessTree`, so it ends with the node however that ends, and so does what it has started.

**A child runs the release of its node, or does not run.** `imports` compares each file with that release
before it is executed, also in the middle of a run. If one differs, the child says so and is killed. The
leader then enqueues the task again, without using up an attempt. `waiting` keeps that function from starting
until the file matches again, or a deploy replaces the node. `group_calls` treats the child's calls like those
of a client.

`pool` decides which child runs a call, `handle` is the node's side of one child, and `child` is the
program that the child runs.

The pool of `concurrent.futures` breaks as a whole if one process is killed. Pebble's and AnyIO's can end one
call, but have no channel from a running function to its caller, which ``run.group`` needs.
"""
