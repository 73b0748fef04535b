"""`assert_snapshot_equivalent` finds each planted bug, and names its cause."""

import itertools
from collections.abc import Iterable
from typing import Any

import pytest

from mosaik.machines import ApplyContext, Map, copies_state
from mosaik.testing import SnapshotDiffers, assert_snapshot_equivalent

COMMANDS = [Map.Insert("b", [1]), Map.Insert("a", [2]), Map.Insert("b", [3]), Map.Insert("c", [4])]
TICKS = itertools.count()


class Lists(Map[str, list[int]]):
    def __init__(self) -> None:
        super().__init__(str, list[int])


class Unsupported(Lists):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        return super().apply(command, context)


class OmitsAttribute(Lists):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        self.time_ms = context.time_ms
        return super().apply(command, context)

    def restore(self, chunks: Iterable[bytes]) -> None:
        vars(self).pop("time_ms", None)
        super().restore(chunks)

    def snapshot(self) -> Iterable[bytes]:
        return super().snapshot()


class Nondeterministic(OmitsAttribute):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        return next(TICKS)

    def snapshot(self) -> Iterable[bytes]:
        return super().snapshot()


class SortsKeys(Lists):
    def restore(self, chunks: Iterable[bytes]) -> None:
        super().restore(chunks)
        items = sorted(self._items.items())
        self._items.clear()
        self._items.update(items)


class Merges(Lists):
    def restore(self, chunks: Iterable[bytes]) -> None:
        before = self._items.copy()
        super().restore(chunks)
        items = before | self._items.copy()
        self._items.clear()
        self._items.update(items)


class Drains(Lists):
    def snapshot(self) -> Iterable[bytes]:
        chunks = super().snapshot()
        self._items.clear()
        return chunks


class ReadsLate(Lists):
    def snapshot(self) -> Iterable[bytes]:
        yield b"header"
        yield from super().snapshot()

    def restore(self, chunks: Iterable[bytes]) -> None:
        super().restore(list(chunks)[1:])


class CopiesLate(ReadsLate):
    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        return super().snapshot()


class IteratesLiveState(Lists):
    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        chunks = list(super().snapshot())
        self._items._shared.clear()  # so that writes modify the segment that is being iterated
        for _ in self._items:
            yield b""
        yield from chunks

    def restore(self, chunks: Iterable[bytes]) -> None:
        super().restore(filter(None, chunks))


class ReturnsItsState(Lists):
    def _result(self, value: list[int] | None) -> Any:
        return value


class YieldsText(Lists):
    def snapshot(self) -> Any:
        return ["text"]


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("machine", "message"),
    [
        (Unsupported, "Unsupported does not support snapshots"),
        (Nondeterministic, r"apply\(\) is not deterministic"),
        (OmitsAttribute, "loses part of the state.*after 1 of 4.*attribute time_ms is missing"),
        (SortsKeys, "loses part of the state.*attribute _items"),
        (Merges, "keeps part of the previous state"),
        (Drains, r"snapshot\(\) modifies the machine"),
        (CopiesLate, "does not copy the state before its first chunk"),
        (IteratesLiveState, "does not copy the state.*changed size during iteration"),
        (YieldsText, "must yield bytes, not str"),
    ],
)
def test_check_reports_planted_bug(machine: type[Lists], message: str) -> None:
    with pytest.raises(SnapshotDiffers, match=message):
        assert_snapshot_equivalent(machine, COMMANDS)


@pytest.mark.parametrize("machine", [ReadsLate, ReturnsItsState])
def test_check_passes_what_a_node_makes_safe(machine: type[Lists]) -> None:
    assert_snapshot_equivalent(machine, COMMANDS, [Map.Get("b")], snapshots=3)


def test_check_passes_correct_machine_and_refuses_empty_input() -> None:
    assert_snapshot_equivalent(Lists, COMMANDS, [Map.Get("b")])
    with pytest.raises(ValueError, match="nothing to check"):
        assert_snapshot_equivalent(Lists, [])
