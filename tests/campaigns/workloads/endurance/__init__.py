"""Three members with read leases, locks, watches, streams, timers, tasks, indexes and failing commands.

They keep their rows on disk, and run backfills, process tasks and purges. They have idempotency keys, rows
that expire, a continuous backup and witness reads. Meanwhile they are killed, paused, partitioned and
deployed with other code in turn, with one upgrade, two releases with additions, and one key rotation. The
run fails if a check of the clients' history does, or if a member's memory, descriptors or disk grow after
the first sixth of the run. In less than about twenty minutes, they may not have levelled off by then.

These must hold after each fault:

- Every task has taken effect once. Every member reads under a lease again, and has indexes that match a
  scan. Each client has a member as its witness, and its reads are witnessed again.
- Each member's rows equal a model, and so do those that are read from the continuous backup. The members
  have memory for only a part of their rows.
- The backfill has changed each row that stayed exactly once, and only one member has child processes, some
  of which crash.
- Each idempotency key was applied once. A repeat gets the first result, or none after a purge.
- The history is linearizable, and no watch has missed an event.

In every third round, a value is deleted, and the fault comes during a purge of its group. The purge must
become complete. A search must find that value in each member's page file and in the backup before, and in
none of their files after. In every tenth round, two members get another body of a command, and in turn a
renamed class and field or their old names. Each release builds an index.

A member's memory may grow by 5%, its disk space by 10% and 0.5 MiB, and its descriptors by four. The
caches, the history and the snapshot interval are smaller than by default, so that they fill up during the
first sixth. A purge shrinks files, so the page file has a fixed limit of 4 MiB, and SQLite's write-ahead
log counts as at least 8 MiB. A sample of memory is the lowest reading of twelve seconds, which include a
trim of the heap. A slow holder loses its read lease for two seconds instead of a minute. Idempotency keys
last three minutes, and the backup's retention is 40 seconds.

The option ``large_values`` tests the thresholds that `mosaik._system.heap` gives the allocator.
"""
