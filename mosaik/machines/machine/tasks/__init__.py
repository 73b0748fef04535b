"""Tasks: calls that a command enqueues, and that the leader runs after the commit.

* `store` keeps the tasks as rows.
* `lifecycle` decides what starts when, and what follows a run. It has the theory of operation.
* `commands` has the log entries that start and end runs.
* `cron` and `retry` compute due times.
* `upgrades` recognizes a run that has failed because an upgrade is unfinished.
* `run` has what the function receives.

The decorator is in `declarations.tasks`. `evaluation.task_execution` calls one function, and
`replication.leader.worker` does that for a group.
"""
