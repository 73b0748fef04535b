"""Machine versions: rolling upgrades of the application's state machine.

Theory of operation
-------------------
The *version in force* is the version of the state machine that the whole group currently uses. It is a
function of the log. The ``BOOTSTRAPPED`` entry records the first one, and a ``VERSION`` entry raises it. Both
hold a `MachineSpec`, and a snapshot's metadata holds the newest spec. A log without a spec is at version 1.
Neither entry is a command, so a cluster that holds nothing else can still be merged into another.

A `MachineSpec`, or *spec*, describes the state machine: its version, its schema and its default
values. A spec takes effect when its log entry is applied, not when it is appended, so a truncation of the log
never undoes it. The applier first checks that this node's code implements the spec (`MachineCode`), and then
migrates a plain `StateMachine`. A `Machine` is migrated by the leader alone; see
`mosaik.machines.machine.replication.leader.migration`.

* `protocol` finds the version of mosaik's protocol that all members support. Specs store it too.
* `activation` decides when the leader appends a spec, and keeps requests that are too new out of the log.
* `rollout` tells whether the members declare the same schema, so that its additions can be recorded.
* `fitness` tells how well this node's code suits the schema in force, and so whether it can lead.
* `deferral` decides which commands wait for a new schema or another leader.
* `defaults` records the defaults on which a command relies, if the leader's code lacks them.
* `code` compares the log's specs with this node's code.
* `failure` tells the members why a spec did not come into force.
"""
