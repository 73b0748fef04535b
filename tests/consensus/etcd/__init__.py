"""An adapter that runs the data-driven tests of etcd's Raft library against mosaik's core."""

from tests.consensus.etcd.blocks import Block, blocks, require_data
from tests.consensus.etcd.changes import Case, SkipReason, State, apply_request, cases, sequences
from tests.consensus.etcd.group import Group

__all__ = [
    "Block",
    "Case",
    "Group",
    "SkipReason",
    "State",
    "apply_request",
    "blocks",
    "cases",
    "require_data",
    "sequences",
]
