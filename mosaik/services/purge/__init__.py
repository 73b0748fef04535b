"""The purge, which erases data that was deleted from the state from the files of every member.

Theory of operation
-------------------
A purge begins with a log entry. Applying it drops the events and the cached results, which are all that
the replicated state remembers of its past. So a snapshot from that index on is clean. The `PurgeState` is
replicated too, and tells each member that it has work to do, however late and by whatever way it learns of
it. Nothing depends on the caller after that entry.

The members take turns, which they claim through the log. In its turn, a member

1. ships what a continuous backup lacks, or else stops keeping it. Then it takes ``keep`` snapshots and reads
each back, so that the usual rules prune the log and delete the others;
2. restores its page file from a snapshot, if it has one. That drops the checkpoint, the free pages with old
   rows and results, and the keys that separate pages of rows;
3. has its store rewritten;
4. accounts for every file in its data directory; see `leftovers`;
5. logs that it is done, and which files are left.

Each step is safe at any time and may be repeated, so a member keeps no state of its own. After a crash it
starts over. Turns only protect availability: that of an absent member is taken over without fencing.

A removal erases no file. So each configuration entry adds the durable replicas that it removes to the *former
members* of the `PurgeState`, for which every purge waits. The consensus core knows nothing of that, and
nothing delays a removal. The entry of a forced cluster lists the old members in the same way. A node is taken
off the list when it joins again, or by a `Forget` step. An operator logs that, and so does the leader for a
member that has left and says in its shutdown notice that it has erased its files.

`member` does that work, and `progress` begins a purge and fills in its reports. `backups` adds the
continuous backup, and `mosaik.protocol.operators.purge_waiting` is the caller's part.
"""
