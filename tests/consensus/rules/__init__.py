"""The rules of the core, each with a directed scenario and the planted bugs that the scenario must catch.

The simulator finds a mutant (``tests/consensus/mutants``) only if some seed happens to expose it. Here every
rule has its own scenario, so a change that breaks a rule fails at once and under that rule's name.
"""

from tests.consensus.rules import faults, membership, raft
from tests.consensus.rules.rule import RULES, Rule
from tests.planting import Bug

__all__ = ["RULES", "Bug", "Rule", "faults", "membership", "raft"]
