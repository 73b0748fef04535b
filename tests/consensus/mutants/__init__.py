"""Mutants: the core with one safety rule removed, and the simulator properties that must notice.

Each mutant replaces functions of the core by name, for one test. The test also checks that the
correct core passes the seed that exposed the mutant.
"""

from tests.consensus.mutants import lease, membership, raft, scenarios, service, snapshot, stores
from tests.consensus.mutants.mutant import Mutant
from tests.consensus.mutants.raft import counts_old_terms
from tests.consensus.mutants.service import changes_before_commit_in_term
from tests.planting import registered

MUTANTS = registered(Mutant)

__all__ = [
    "MUTANTS",
    "Mutant",
    "changes_before_commit_in_term",
    "counts_old_terms",
    "lease",
    "membership",
    "raft",
    "scenarios",
    "service",
    "snapshot",
    "stores",
]
