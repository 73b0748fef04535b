"""Tasks on three real processes, under kills, pauses and partitions.

`machine` has the tasks, `receiver` records their calls, `history` checks those, and `workload` has the
callers and the faults. `bugs` makes each check fail.

The tasks run on the event loop, on threads, and in child processes that sometimes crash. They call an HTTP
server that fails one call in ten. A third of the commands raise after they have enqueued, and others are
lost with their leader. At the end these must hold, and the bugs in parentheses fail them:

- Every task of an acknowledged or committed command has arrived (``new-leader-drops-runs``).
- No task of a rejected, failed or lost command has (``rejection-keeps-tasks``, ``call-precedes-commit``).
- The command that each task returned, or that its `on_failure` gave, was applied exactly once
  (``task-outlives-its-command``).
- A queue's task first arrives after the call that finished its predecessor (``queue-does-not-block``).

A task that loses three runs in a row is retried as an operator would, and is exempt from the last check. A
cron task must keep running, and count no minute twice.
"""
