"""Storage faults that Raft assumes never happen.

* `corrupt_tail`: the last entries of the log are unreadable.
* `applied`: a reopened store lacks an entry that the process has applied.
* `rollback`: a store was replaced by an older copy of itself.
* `sync_failure`: a sync has failed, so the store may lose later writes in a power loss.
* `volatile`: a majority of the in-memory voters restarted and lost the log.
"""
