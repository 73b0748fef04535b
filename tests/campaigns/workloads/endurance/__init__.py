"""Three members with read leases, locks, watches, streams, timers, tasks, indexes and failing commands.

They keep their rows on disk, and run backfills, process tasks and purges. They have idempotency keys, rows
that expire, a continuous backup and witness reads. Meanwhile they are killed, paused, partitioned and
deployed with other code in turn, with one upgrade, two releases with additions, and one key rotation. The
run fails if a check of the clients' history does, or if a member's memory, descriptors or disk grow after
the first sixth of the run. In less than about twenty minutes, they may not have levelled off by then.
"""
