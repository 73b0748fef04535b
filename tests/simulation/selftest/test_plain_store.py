"""The reference model of a disk enforces the storage contract. Otherwise a broken core would pass."""

from typing import Any

import pytest

from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.membership import Replica
from tests.simulation import Property, Violation
from tests.simulation.checks.store import PlainStore

STORE = b"s" * 16
CLUSTER = b"h" * 32
ONE, TWO = (Replica(bytes([n]) * 32, STORE, 0) for n in (1, 2))


def run_of(*terms: int, first: int = 1, previous: int = 0) -> list[Entry[Any]]:
    entries: list[Entry[Any]] = []
    for offset, term in enumerate(terms):
        entry = seal(EntryKind.NOOP, first + offset, term, 0, b"", previous)
        previous = entry.checksum
        entries.append(entry)
    return entries


def filled() -> PlainStore:
    store = PlainStore(STORE)
    hard = HardState(term=3, voted_for=ONE, store=STORE, cluster_id=CLUSTER)
    store.apply(WriteBatch(hard_state=hard, entries=run_of(1, 1, 2, 3)))
    return store


def hard(**changes: Any) -> HardState:
    values: dict[str, Any] = {"term": 3, "voted_for": ONE, "store": STORE, "cluster_id": CLUSTER}
    return HardState(**{**values, **changes})


END = filled().tail.checksum

INVALID: dict[str, WriteBatch[Any]] = {
    "a gap": WriteBatch(entries=run_of(3, first=6, previous=END)),
    "an overlap": WriteBatch(entries=run_of(3, first=4, previous=END)),
    "a broken chain": WriteBatch(entries=run_of(3, first=5, previous=END ^ 1)),
    "a decreasing entry term": WriteBatch(entries=run_of(2, first=5, previous=END)),
    "an entry term above the hard state's": WriteBatch(entries=run_of(4, first=5, previous=END)),
    "a truncation beyond the end": WriteBatch(truncate_from=6),
    "a second vote": WriteBatch(hard_state=hard(voted_for=TWO)),
    "a vote withdrawn": WriteBatch(hard_state=hard(voted_for=None)),
    "a decreasing hard state term": WriteBatch(hard_state=hard(term=2)),
    "a configuration index at another entry": WriteBatch(hard_state=hard(configs=(2,))),
    "a bootstrap index past the end": WriteBatch(hard_state=hard(bootstrapped=9)),
    "a truncated first command": WriteBatch(hard_state=hard(first_command=4), truncate_from=4),
}


@pytest.mark.parametrize("batch", INVALID.values(), ids=INVALID)
def test_invalid_batch_is_rejected_and_changes_nothing(batch: WriteBatch[Any]) -> None:
    store = filled()
    before = store.hard_state, store.last_pruned, list(store.entries)
    with pytest.raises(Violation) as caught:
        store.apply(batch)
    assert caught.value.property is Property.STORE_CONTRACT
    assert (store.hard_state, store.last_pruned, store.entries) == before


def test_decreasing_incarnation_is_rejected() -> None:
    store = filled()
    store.apply(WriteBatch(hard_state=HardState(store=STORE, incarnation=1), reset_to=LogId()))
    with pytest.raises(Violation, match="incarnation went back from 1 to 0"):
        store.apply(WriteBatch(hard_state=hard()))


def test_batch_truncates_before_it_appends() -> None:
    store = filled()
    before = store.entries[1].checksum
    replacement = run_of(3, 3, first=3, previous=before)
    store.apply(WriteBatch(hard_state=hard(), truncate_from=3, entries=replacement))
    assert [entry.term for entry in store.entries] == [1, 1, 3, 3]
    recovered = store.recovered(bytes(32), 2)
    assert recovered.last_id == store.tail
    assert list(recovered.term_starts) == [(1, 1), (3, 3)]
    assert [entry.index for entry in recovered.recent_entries] == [3, 4]
