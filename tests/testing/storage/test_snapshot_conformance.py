"""Each conformance rule for snapshot stores fails on a store with the matching bug."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable
from contextlib import suppress
from pathlib import Path

import pytest

from mosaik.storage.snapshots import SnapshotStore
from mosaik.storage.snapshots.memory import MemorySnapshotStore
from mosaik.testing.storage import RuleViolation, SnapshotStoreConformance


class KeepsFirstVersion(MemorySnapshotStore):
    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        if name not in self._objects:
            await super().put(name, blocks)


class IgnoresOffset(MemorySnapshotStore):
    def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
        return super().get(name)


class ReadsWholeObject(MemorySnapshotStore):
    async def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
        yield b"".join(self._objects.get(name, []))[offset:]


class MatchesAnywhere(MemorySnapshotStore):
    async def names(self, prefix: str) -> list[str]:
        return [name for name in self._objects if prefix in name]


class DeletesByPrefix(MemorySnapshotStore):
    async def delete(self, name: str) -> None:
        for each in await self.names(name):
            await super().delete(each)


class WritesInPlace(MemorySnapshotStore):
    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        self._objects[name] = []
        async for block in blocks:
            self._objects[name].append(block)


class SwallowsErrors(MemorySnapshotStore):
    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        with suppress(OSError, asyncio.CancelledError):
            await super().put(name, blocks)


class DeletesBySuffix(MemorySnapshotStore):
    async def delete_partial(self, prefix: str) -> None:
        await self.delete(f"{prefix}.tmp")


class ClaimsDurability(MemorySnapshotStore):
    @property
    def durable(self) -> bool:
        return True


MUTANTS = [
    ("test_get_returns_what_put_stored", KeepsFirstVersion),
    ("test_get_starts_at_offset", IgnoresOffset),
    ("test_get_yields_large_object_in_bounded_blocks", ReadsWholeObject),
    ("test_get_of_missing_object_raises", ReadsWholeObject),
    ("test_names_match_prefix", MatchesAnywhere),
    ("test_delete_removes_only_its_object", DeletesByPrefix),
    ("test_put_in_progress_is_invisible", WritesInPlace),
    ("test_failed_put_changes_nothing", WritesInPlace),
    ("test_failed_put_changes_nothing", SwallowsErrors),
    ("test_cancelled_put_publishes_nothing", WritesInPlace),
    ("test_cancelled_put_publishes_nothing", SwallowsErrors),
    ("test_delete_partial_keeps_complete_objects", DeletesBySuffix),
    ("test_durable_store_keeps_objects_when_reopened", ClaimsDurability),
]


@pytest.mark.slow_variants
@pytest.mark.parametrize(("rule", "mutant"), MUTANTS)
def test_rule_fails_on_its_mutant(
    rule: str, mutant: type[MemorySnapshotStore], tmp_path: Path
) -> None:
    class Kit(SnapshotStoreConformance):
        def open_store(self, directory: Path) -> SnapshotStore:
            return mutant()

    with pytest.raises(RuleViolation):
        getattr(Kit(), rule)(tmp_path)


def test_every_rule_has_a_mutant() -> None:
    rules = {name for name in vars(SnapshotStoreConformance) if name.startswith("test_")}
    assert rules == {rule for rule, _ in MUTANTS}
