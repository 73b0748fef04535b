"""What every member of a group must run: the consensus core, connected to a store, peers and a machine.

Each entry imports only those below it.

* `closing` ends a group gracefully.
* `lifecycle` builds the parts, opens the store, reopens it after a failure, and shuts down.
* `driver` steps the core and performs its effects.
* `file_watch` checks the data directory, `fence` stops a member whose state differs, and `task_drain`
  waits for running tasks.
* `requests/` has the commands, queries and changes that callers wait for.
* `snapshots/` takes, sends and restores snapshots, and has the log pruned.
* `apply/` feeds committed entries to the state machine.
* `port` is how the parts see the core and send it inputs.
* `service` is the interface through which `mosaik.services` follow its life.
* `log/` opens, writes and repairs the log.
* `state` holds what handles can observe, and `rotation` retires old group keys.
* `expiries` tracks when tickets and credentials end, for the status.
* `bonds/` connects the members.
* `sessions/` applies each command once.
* `node` is what a replica needs of its `Network`, and `turns` schedules the driver.

Everything here runs on the event loop. Only the work on the store, snapshots and files runs on threads.
design/architecture.md follows a command through these parts.
"""
