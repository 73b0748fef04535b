"""Rules of `mosaik.consensus.raft`."""

from tests.consensus.rules.raft import (
    catch_up,
    commit,
    compaction,
    election,
    follower,
    install,
    lease,
    log_summary,
    read_index,
    replication,
    submit,
    transfer,
    witness,
)

__all__ = [
    "catch_up",
    "commit",
    "compaction",
    "election",
    "follower",
    "install",
    "lease",
    "log_summary",
    "read_index",
    "replication",
    "submit",
    "transfer",
    "witness",
]
