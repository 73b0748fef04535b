"""The runtime of a group: it connects the pure consensus core to the event loop, store and network.

The write path
--------------
A command passes through these files on its way from ``Group.execute`` to its result:

1. ``groups/group.py`` encodes and validates the command (`command_codec`), adds it to a
   `request`, and returns a future to the caller. Consecutive calls share one request.
2. `proposals` queues the request. On the next turn of the event loop it packs the queued commands
   into a batch for the leader. While no leader accepts them, they are held and retried (`hold`).
3. `driver` dispatches the batch. On the leader, it becomes an input of the core. On a follower, it
   travels over the bond as a `Forward` message, and the leader's `forwarding` queue validates it
   before it becomes an input there.
4. The leader's `driver` calls ``Consensus.step``, which appends the entries. The driver then performs
   the step's effects: it reports the batch's index and term to the proposer (``Group.feed``
   resolves here), sends `AppendEntries` over the bonds, and starts the write.
5. `log.io` and `log.open` pass the write to the store's writer thread, on the leader and on each
   follower. The completed sync returns to the core as an input. When a quorum has the entries, the
   core advances the commit index.
6. `apply` feeds the entries that are committed and locally durable to the state machine. Commands
   of a session are deduplicated by `session_table` first.
7. `proposals`, on the node that submitted the command, matches the applied entries to its batches
   by index and term, and resolves the caller's future. `state` publishes the new applied index.

The rest
--------
* `reads` serves strong queries with the read index protocol.
* `lifecycle` opens the store, builds the core, reopens the store after a failure, and shuts down.
* `log` opens, writes and repairs the log.
* `snapshots` takes and restores snapshots, and has the log pruned.
* `versions` puts new versions of the state machine in force, and refuses requests that are too new.
* `backup` streams a backup of a running group.

Everything here runs on the event loop. Only the store's blocking calls run on another thread.
"""
