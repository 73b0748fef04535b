"""Single rules of the core, each with a scene and the bugs that the scene has to tell.

What the simulator finds by chance (``tests/consensus/mutants``) is found there only where a seed leads to
it. Here each rule has a place of its own, so that a change which breaks one fails at once and by name.
"""

from __future__ import annotations

from tests.consensus.rules import (
    attempts,
    bootstrapping,
    changes,
    counting,
    departures,
    durability,
    following,
    founding,
    heirs,
    incarnations,
    joining,
    landmarks,
    leaving,
    meeting,
    pairs,
    reading,
    rollbacks,
    sending,
    stores,
    tails,
    votes,
)
from tests.consensus.rules.registry import RULES, Bug, Rule

__all__ = [
    "RULES",
    "Bug",
    "Rule",
    "attempts",
    "bootstrapping",
    "changes",
    "counting",
    "departures",
    "durability",
    "following",
    "founding",
    "heirs",
    "incarnations",
    "joining",
    "landmarks",
    "leaving",
    "meeting",
    "pairs",
    "reading",
    "rollbacks",
    "sending",
    "stores",
    "tails",
    "votes",
]
