"""A replica refuses to start from a recovered state that contradicts itself."""

import random
from typing import Any

import pytest
from msgspec.structs import replace

from mosaik.consensus import Consensus
from mosaik.errors import InternalError
from mosaik.primitives.hard_state import HardState
from tests.consensus.rules.helpers import do, group


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"hard_state": HardState()}, "no store id"),
        ({"recent_entries": ()}, "lacks the last entry"),
        ({"snapshot": None}, "pruned beyond its snapshot"),
    ],
)
def test_core_refuses_inconsistent_recovered_state(change: dict[str, Any], message: str) -> None:
    transcript = group(1)
    do(transcript, "submit 1 a b", "run 1", "snapshot 1 prune=3", "deliver")
    node = transcript._one("1")
    recovered = replace(node.store.recovered(node.peer, 8), **change)
    with pytest.raises(InternalError, match=message):
        Consensus(node.parameters, recovered, random.Random(0), 0.0)
