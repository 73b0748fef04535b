"""Three members with different bodies of the same commands, under kills and partitions.

`machines` has the code, `model` checks every answer, and `workload` has the clients and the faults.
"""
