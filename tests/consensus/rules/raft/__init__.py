"""Rules of `mosaik.consensus.raft`."""

from tests.consensus.rules.raft import (
    commit,
    election,
    follower,
    log_summary,
    read_index,
    replication,
    transfer,
)

__all__ = ["commit", "election", "follower", "log_summary", "read_index", "replication", "transfer"]
