"""The runtime of a group: it connects the pure consensus core to the event loop, store and network.

* `lifecycle` builds the parts below, opens the store, reopens it after a failure, and shuts down.
* `driver` steps the core and performs its effects. Only `lifecycle` and the bonds know it.
* `port` is how all other parts see the core and send it inputs. `turns` schedules the driver.
* `requests` owns the commands, queries and changes that callers wait for.
* `machine` owns the state machine, with its sessions, versions, watches and timers.
* `snapshots` takes and restores snapshots, and has the log pruned.
* `log` opens, writes and repairs the log.
* `state` and `activity` hold what the application can observe.
* `changes` and `backup` are operations on a running group that take several steps.
* `shipping` runs the continuous backup, and `purge` erases deleted data from the members.

Everything here runs on the event loop. Only the store's blocking calls run on another thread.
docs/explanation/architecture.md follows a command through these parts.
"""
