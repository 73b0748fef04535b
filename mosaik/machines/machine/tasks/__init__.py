"""Tasks: calls that a command enqueues, and that the leader runs after the commit.

* `declaration` has the `task` decorator, and `run` what the function receives.
* `store` keeps the tasks as rows.
* `lifecycle` decides what starts when, and what follows a run. It has the theory of operation.
* `commands` has the log entries that start and end runs.
* `execution` calls one function. `replication.leader.worker` does that for a group.
"""
