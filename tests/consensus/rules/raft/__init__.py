"""Rules of `mosaik.consensus.raft`."""

from tests.consensus.rules.raft import (
    commit,
    compaction,
    election,
    follower,
    install,
    lease,
    log_summary,
    read_index,
    replication,
    transfer,
    witness,
)

__all__ = [
    "commit",
    "compaction",
    "election",
    "follower",
    "install",
    "lease",
    "log_summary",
    "read_index",
    "replication",
    "transfer",
    "witness",
]
