"""The check that no replica ever applies a command that the log voids, before or after the verdict."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from mosaik.primitives.entry import Entry, EntryKind
from tests.simulation.checks.ledger import ClusterLedger, Ledger
from tests.simulation.checks.violation import Property

__all__ = ["FLAWED_KEY", "on_committed", "on_success", "voided_by"]

#: A command that writes this key raises an exception, unless the node's code was fixed for it.
FLAWED_KEY: Final = "flawed"


def voided_by(entry: Entry[Any]) -> int:
    """Return the index of the command that an entry voids, or 0."""
    if entry.kind is not EntryKind.VOID:
        return 0
    index, term, _ = msgspec.msgpack.decode(entry.payload, type=tuple[int, int, str])
    return index if term == entry.term else 0


def on_committed(ledger: Ledger, cluster: ClusterLedger, entry: Entry[Any]) -> None:
    if index := voided_by(entry):
        ledger.counts["voided commands"] += 1
        cluster.voided.add(index)
        _require_one_outcome(ledger, cluster, index)


def on_success(ledger: Ledger, cluster: ClusterLedger, node: str, index: int) -> None:
    """Record that a node has applied a command that raises with other code."""
    cluster.succeeded[index] = node
    _require_one_outcome(ledger, cluster, index)


def _require_one_outcome(ledger: Ledger, cluster: ClusterLedger, index: int) -> None:
    ledger.require(
        index not in cluster.voided or index not in cluster.succeeded,
        Property.VOIDED,
        f"the command at index {index} is voided, but {cluster.succeeded.get(index)} applied it",
    )
