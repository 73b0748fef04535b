"""At every index of a random log, the reader shows the state and the changes that a replica had."""

import asyncio
import random
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Annotated, Any

import pytest

from mosaik import CommandFailed, Machine, Rejected, Since, Table, command
from mosaik.admin.state import EnumMember, NoValue, Record, StateReader
from mosaik.cli import main
from mosaik.machines import ApplyContext
from mosaik.machines.machine.evaluation import parts
from mosaik.machines.machine.replication.executor import EffectsExecutor
from mosaik.replica.apply.host import MachineHost
from tests.planting import returns
from tests.replica.snapshots.sole_voter import force_new_cluster, running

Rows = list[tuple[Any, Any]]
Seen = dict[int, dict[str, Rows]]


class Size(Enum):
    SMALL = 1
    LARGE = 2


@dataclass
class Box:
    size: Size
    items: list[int]


class Depot(Machine, name="depot"):
    boxes: dict[int, Box] = {}
    spare: dict[int, Box] = {1: Box(Size.LARGE, [])}
    recent: OrderedDict[str, int] = OrderedDict()
    lists: defaultdict[tuple[int, bytes], list[int]] = defaultdict(list)
    counts: Counter[Size] = Counter()
    table: Table[tuple[str, int], float]
    tags: set[str] = {"1"}
    queue: deque[int] = deque()
    maybe: dict[int, int] | None = None
    notes: list[str] = []
    total: int = 2

    def on_new_cluster(self, context: ApplyContext, origin: int) -> None:
        self.notes.append("new cluster")

    @command
    def stir(self, seed: int) -> None:
        draw = random.Random(seed)
        for _ in range(5):
            self._step(draw)
        if seed % 7 == 0:
            raise Rejected("no")
        if seed % 7 == 1:
            raise ValueError("a bug")
        if seed % 7 == 2:
            self.schedule(Depot.stir(seed + 1), after=0.001, key=str(seed))

    def _step(self, draw: random.Random) -> None:
        n, size = draw.randrange(4), draw.choice([*Size])
        name = draw.choice(
            ["boxes", "recent", "lists", "counts", "table", "tags", "queue", "notes"]
        )
        steps: list[Any] = [
            lambda: self.boxes.setdefault(n, Box(size, [])).items.append(n),
            lambda: self.boxes.pop(n, None),
            self._swap,
            lambda: self.recent.update({str(n): self.total}),
            lambda: str(n) in self.recent and self.recent.update({str(n): self.recent.pop(str(n))}),
            lambda: self.lists[n, b"\0"].append(n),
            lambda: self.counts.update([size]),
            lambda: self.table.update({("a", -n): draw.random()}),
            lambda: self.table.pop(("a", -n), None),
            lambda: self.tags.symmetric_difference_update({str(n)}),
            lambda: self.queue.insert(n, draw.randrange(100)),
            lambda: self.queue.rotate(n),
            lambda: setattr(self, "maybe", {n: n} if n % 2 else None),
            lambda: setattr(self, "total", n),
            getattr(self, name).clear,
        ]
        draw.choice(steps)()

    def _swap(self) -> None:
        self.boxes, self.spare = self.spare, self.boxes


class Depot2(Depot, version=2):
    added: Annotated[dict[int, str], Since(2)] = {}

    def migrate(self, version: int) -> None:
        self.added = dict.fromkeys(range(9), "new")
        self.tags.add("migrated")


def stand_in(value: Any) -> Any:
    if isinstance(value, Size):
        return EnumMember("Size", value.name, value.value)
    if isinstance(value, Box):
        return Record("Box", {"size": stand_in(value.size), "items": value.items})
    return value


def rows_of(value: Any) -> Rows:
    cls: Any = value.__class__
    if issubclass(cls, dict | Table):
        return [(stand_in(key), stand_in(each)) for key, each in value.items()]
    if issubclass(cls, set):
        return [(each, None) for each in sorted(value)]
    return [*enumerate(value)] if cls is deque else [(None, value)]


async def run_depot(directory: Path, seed: int, patch: pytest.MonkeyPatch) -> Seen:
    """Write backups to a directory, and return what the replica's attributes were at each index."""
    seen: Seen = {}
    draw, node, on_applied = random.Random(seed), directory / "node", MachineHost._on_applied

    def record(host: MachineHost, first: int, term: int, results: Sequence[Any]) -> None:
        names = [*Depot.__annotations__, *["added"] * (host.applier.version - 1)]
        if host.applier.machine_spec.is_of_machine:
            seen.setdefault(first, {name: rows_of(getattr(host.machine, name)) for name in names})
        on_applied(host, first, term, results)

    patch.setattr(MachineHost, "_on_applied", record)
    patch.setattr(parts, "_PART_BYTES", 64)
    returns(EffectsExecutor._must_yield, True).plant(patch)  # One entry is applied at a time.
    for phase, machine in enumerate([Depot, Depot2, Depot2]):
        if phase == 2:
            force_new_cluster(node)
        async with running(node, machine()) as group:
            await group.upgrade()
            for step in range(24):
                number = draw.randrange(10**6)
                for _ in range(draw.choice([1, 1, 2])):
                    with suppress(Rejected, CommandFailed):
                        await group.execute(Depot.stir(number), idempotency_key=str(number))
                await asyncio.sleep(0.002)
                if step == 15:
                    await group.backup(directory / f"{phase}.backup")
                    await group.snapshot()
    # This one also holds entries that its snapshot covers.
    backup = ["log", "backup", "sqlite", str(directory / "3.backup"), "--data-dir", str(node)]
    assert main(backup) == 0
    return seen


def check(directory: Path, seen: Seen) -> None:
    for backup in sorted(directory.glob("*.backup")):
        reader = StateReader(backup)
        indices = range(max(reader.first_index, min(seen)), reader.last_index + 1)
        for index in indices:
            state = reader.state(index)
            assert {it.name: [*state.rows(it.name)] for it in state.attributes()} == seen[index]
        for name in seen[reader.last_index]:
            changes = [*reader.history(name)]
            if keys := [it.key for it in changes if it.key is not None]:
                key = keys[len(keys) // 2]
                of_key = [it for it in changes if it.key in (key, None)]
                assert [*reader.history(name, key)] == of_key
            if name == "queue":  # Its keys are not lasting.
                continue
            expected: dict[Any, Any] = {}
            for index in indices[1:]:
                old, new = (dict(seen[at].get(name, ())) for at in (index - 1, index))
                for key in old | new:
                    before, after = old.get(key, NoValue.ABSENT), new.get(key, NoValue.ABSENT)
                    if before != after:
                        expected[index, key] = before, after
            assert {(it.index, it.key): (it.before, it.after) for it in changes} == expected


@pytest.mark.slow_variants
@pytest.mark.parametrize("seed", range(3))
async def test_state_and_history_at_every_index_equal_those_of_a_replica(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    check(tmp_path, await run_depot(tmp_path, seed, monkeypatch))
