"""Three members with different bodies of the same commands, under kills and partitions.

`machines` has the code, `model` checks every answer, and `workload` has the clients and the faults.

The commands use `random` and `uuid4()`, start timers, and often raise after they have changed a row.
Clients repeat idempotency keys while the members are also restarted with each other's code.
"""
