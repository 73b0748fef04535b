"""The conformance rules, one module per family. Importing this package registers them."""

from __future__ import annotations

from collections.abc import Sequence

from mosaik.testing.storage.rule import Guarantee, Rule, registered_rules
from mosaik.testing.storage.rulebook import (
    batch,
    corruption,
    errors,
    fork,
    group,
    hard_state,
    identity,
    kill,
    log,
    model,
    power,
    read,
    space,
)

__all__ = [
    "batch",
    "corruption",
    "errors",
    "fork",
    "group",
    "hard_state",
    "identity",
    "kill",
    "log",
    "model",
    "power",
    "read",
    "rules",
    "space",
]


def rules(guarantee: Guarantee | None = None) -> Sequence[Rule]:
    """Return the conformance rules, sorted by guarantee and then by id.

    Args:
        guarantee: Return only the rules of this guarantee. By default all rules are returned.
    """
    selected = [each for each in registered_rules() if guarantee in {None, each.guarantee}]
    return sorted(selected, key=lambda each: (list(Guarantee).index(each.guarantee), each.id))
