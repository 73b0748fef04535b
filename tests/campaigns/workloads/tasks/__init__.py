"""Tasks on three real processes, under kills, pauses and partitions.

`machine` has the tasks, `receiver` records their calls, `history` checks those, and `workload` has the
callers and the faults. `bugs` makes each check fail.
"""
