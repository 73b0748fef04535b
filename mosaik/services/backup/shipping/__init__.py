"""Shipping: how running members upload their log to a continuous backup. `bucket` has the stored format.

Theory of operation
-------------------
Every member runs a `Shipper`. It keeps nothing on disk and relies on no other member: the listing of
the `Bucket`, which may be a directory, is the only record of progress. It reads applied entries above the
storage backend, so it works with every store and every machine. `BackupObject` defines bases and runs.

* The leader ships a run of the new entries every interval. A follower does so if the bucket lacks what it
  had applied at its previous listing. Two shippers are harmless, because an object's name has both of its
  ends, and a reader skips overlaps.
* Before a follower ships, it asks how far the leader has shipped. If its own listing lacks that, the two
  do not see the same bucket. The follower reports that as a split backup, and ships all the same.
* Every member holds back the pruning of what the bucket lacks, because any of them may lead next. Beyond
  its limit, on a full disk or for a purge it prunes anyway. The backup then has a gap, and a new base follows
  it.
* Before it writes or deletes, a member compares the checksums in the names with its own log. If they differ,
  another copy of the cluster ships there too, and the member stops shipping for good.
* A listing that lacks the bucket's end marker counts as a failed one, so nothing is shipped or deleted on its
  strength. If the listed end has moved back, the member ships the missing entries again, but deletes nothing.
* `Upkeep` ships further bases, merges runs and deletes what has expired. It has a task of its own, so that it
  delays no run. It is planned anew from each listing, so any member can finish what another has begun.
  It also renews the newest base once that is as old as the retention, before a lifecycle rule takes it away.
  Between the lasting bases, the leader keeps one interim base (`interim`), so that a restore replays little.

The group never waits for any of this, except for a limited time when it closes and in a purge.
Only a start can be refused: that of an empty member or a sole voter that lacks what the bucket has. See
`refusals`.

Two checks have limits. The comparison of checksums cannot find a conflict among entries that the member has
already pruned. A sole voter starts anyway, with its old data, if the listing fails or takes five seconds.
It also starts if a restore has replaced its cluster, because it compares only its own cluster's objects.

No member creates the backup's directory, and a missing one counts as an outage. During an outage, nodes
with empty durable stores do not bootstrap, because the bucket may hold their data. No member deletes the
objects of another cluster, or those from before a rebind.

`shipper` runs all that, and `upkeep` is its second task. `listing` is what a member knows of the bucket,
`schedule` and `interim` decide what is due, `source` reads the log, `gaps` notices what is missing, and
`status` reports.
"""
