"""Administration of stored logs as a library: inspect, verify, copy, back up, restore, repair,
recover.

The ``mosaik log`` and ``mosaik recover`` commands are built on these functions. Apart from a backup
of a running node, they work on stores whose node is stopped.
"""
