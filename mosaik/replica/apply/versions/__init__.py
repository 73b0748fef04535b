"""Machine versions: rolling upgrades of the application's state machine.

Theory of operation
-------------------
The *version in force* is a function of the log. The ``BOOTSTRAPPED`` entry records the first one, and
a ``VERSION`` entry raises it. Both hold a `MachineSpec`, and a snapshot's metadata holds the newest
spec. A log without a spec is at version 1. Neither entry is a command, so a cluster that holds
nothing else can still be merged into another.

A spec takes effect when it is *applied*, so it is never lost by a truncation. The applier first
checks that the local code implements it (`MachineCode`), and then migrates a `StateMachine`. A `Machine` is
migrated by the leader alone; see `mosaik.machines.machine.replication.leader.migration`.

* `protocol` tells which release of mosaik all members have. The same specs hold that.
* `activation` decides when the leader appends a spec, and keeps requests that are too new out of the log.
* `rollout` tells whether the members declare the same schema, so that its additions can be recorded.
* `fitness` tells how well this node's code suits the schema in force, and so whether it can lead.
* `deferral` decides which commands wait for a new schema or another leader.
* `defaults` records the defaults on which a command relies, if the leader's code lacks them.
* `code` compares the log's specs with this node's code.
* `failure` tells the members why a spec did not come into force.
"""
