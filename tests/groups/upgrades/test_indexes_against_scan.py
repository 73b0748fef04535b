"""Random commands, after and within which each index must equal a scan of its source."""

from collections import Counter, OrderedDict
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from random import Random
from typing import Annotated, Any, Final
from zoneinfo import ZoneInfo

import pytest

from mosaik import DuplicateKey, IndexOf, Machine, Rejected, Table, command, query
from mosaik.errors import CommandFailed, VersionNotInForce
from mosaik.machines.machine.indexes.keeper import IndexKeeper
from mosaik.machines.machine.indexes.tracker import Tracker
from mosaik.machines.machine.sweeps import store
from mosaik.testing import MachineHarness
from tests.groups.upgrades.support import record_without_sweeping
from tests.planting import detection_test, returns, skips
from tests.support.members import Members

#: The first two are an hour apart, and equal to Python.
TIMES: Final = [
    *(datetime(2025, 10, 26, 2, 30, fold=it, tzinfo=ZoneInfo("Europe/Berlin")) for it in (0, 1)),
    datetime(2025, 10, 26, 1, tzinfo=UTC),
]


@dataclass
class Order:
    customer: str
    due: datetime
    invoice: int | None


def random_order(random: Random) -> Order:
    return Order(random.choice("abc"), random.choice(TIMES), random.randrange(25) or None)


class Plain(Machine, name="shop"):
    orders: OrderedDict[int, Order] = OrderedDict()
    spare: OrderedDict[int, Order] = OrderedDict()

    @command
    def run(self, seed: str) -> None:
        self.steps(Random(seed))
        # With "!", no duplicate remains, so the command must not be rejected.
        for order in self.duplicates() if seed.endswith("!") else ():
            order.invoice = None

    @command
    def inner(self, seed: float, fails: bool) -> None:
        self.steps(Random(seed))
        if fails:
            raise Rejected("undone")

    def steps(self, random: Random) -> None:
        held: list[Order] = []
        for _ in range(random.randrange(1, 9)):
            kind, key, new = random.randrange(40), random.randrange(8), random_order(random)
            if kind < 10:
                self.orders[key] = new
                held.append(new)
            elif kind < 15:
                held += [self.orders.get(key, new)]
            elif kind < 22 and held:
                name, one = random.choice([*vars(new)]), random.choice(held)
                other = vars(random.choice([new, self.orders.get(key, new)]))
                vars(one)[name], other[name] = other[name], vars(one)[name]
            elif kind < 29:
                self.compare()
            elif kind < 34:
                with suppress(Rejected):
                    self.inner(random.random(), fails=key < 5)
            else:
                self.rearrange(random.randrange(10), key)

    def rearrange(self, kind: int, key: int) -> None:
        if kind == 0:
            self.orders.clear()
        elif kind == 1:
            self.orders = OrderedDict(item for item in self.orders.items() if item[0] != key)
        elif kind == 2:
            self.orders, self.spare = self.spare, self.orders
        elif key in self.orders and kind < 5:
            self.orders.move_to_end(key)
        elif key in self.orders and kind < 7:
            self.orders[key // 2] = self.orders.pop(key)
        elif key in self.orders:
            del self.orders[key]

    def duplicates(self) -> list[Order]:
        counts = Counter(each.invoice for each in self.orders.values())
        return [it for it in self.orders.values() if it.invoice and counts[it.invoice] > 1]

    def compare(self) -> None:
        pass


class Indexed(Plain):
    by_due: Annotated[Table[tuple[str, datetime, int], int], IndexOf("orders", "customer", "due")]
    by_invoice: Annotated[Table[int, int], IndexOf("orders", "invoice", unique=True)]

    def compare(self) -> None:
        with suppress(VersionNotInForce):
            assert self.matches()

    @query
    def matches(self) -> bool:
        # The indexes come first, because the scan shows every record to them.
        due = [(name, at.timestamp(), key, it) for (name, at, key), it in self.by_due.items()]
        try:
            invoices = list(self.by_invoice.range())
        except DuplicateKey:
            return bool(self.duplicates())
        items = self.orders.items()
        return (due, invoices) == (
            sorted((it.customer, it.due.timestamp(), key, key) for key, it in items),
            sorted((it.invoice, key) for key, it in items if it.invoice is not None),
        )


def check_in_harness(commands: int) -> None:
    harness = MachineHarness(Plain)
    for seed in range(10):
        harness.execute(Plain.run(f"{seed}!"))
    harness.restart(Indexed)
    rejected = 0
    for seed in range(commands):
        assert harness.query(Indexed.matches())
        try:
            harness.execute(Indexed.run(f"{seed}" if seed % 3 else f"{seed}!"))
        except DuplicateKey:
            assert seed % 3
            rejected += 1
    assert rejected


def test_index_equals_a_scan_within_and_after_each_command() -> None:
    check_in_harness(400)


@pytest.fixture
def sliced(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a sweep build even the index of a few rows."""
    monkeypatch.setattr(store, "_SMALL_ROWS", 0)


def require_exact_up_to_the_cursors(machine: Any) -> None:
    rows, orders = machine._mosaik_runner.rows, machine.orders
    for _, sweep in store.sweeps_in(rows):
        source, index = (
            [*rows.collections[name].after(None)] if name in rows.collections else []
            for name in ("orders", sweep.name)
        )
        behind = [key for at, key, _ in source if sweep.cursor is not None and at <= sweep.cursor]
        expected = [key for key in behind if sweep.name == "by_due" or orders[key].invoice]
        assert sorted(key for _, _, key in index) == sorted(expected)


def check_unfinished_builds(builds: int) -> None:
    harness, random, interleaved = MachineHarness(Plain), Random(1), 0
    for _ in range(builds):
        while len(harness.machine.orders) < 5:
            harness.execute(Plain.run(f"{random.random()}"))
        record_without_sweeping(harness, Indexed)
        for _ in range(200):
            with suppress(DuplicateKey):
                harness.run_backfills(rows=random.randint(1, 2))
            require_exact_up_to_the_cursors(harness.machine)
            if not store.count_sweeps(harness.machine._mosaik_runner.rows):
                break
            interleaved += 1
            with suppress(DuplicateKey):
                harness.execute(Indexed.run(f"{random.random()}{random.choice('!?')}"))
        else:
            raise AssertionError("the build does not end")
        assert harness.query(Indexed.matches())
        harness.restart(Plain)
    assert interleaved > 4 * builds


@pytest.mark.slow
@pytest.mark.usefixtures("sliced")
def test_index_that_is_built_between_commands_equals_a_scan() -> None:
    check_unfinished_builds(40)


async def check_in_group(members: Members) -> None:
    random = Random(1)
    await members.form(3, machine=Plain)

    async def work(leader: Any, suffix: str) -> None:
        await leader.group.execute(Plain.run("!"))
        current, *_ = await members.leader_first()
        if current is not leader:
            await current.group.transfer_leadership(leader.peer)
        for _ in range(15):
            with suppress(DuplicateKey):
                await random.choice(members).group.execute(Plain.run(f"{random.random()}{suffix}"))

    for member in members[:2]:
        await member.restart(machine=Indexed)
        await work(member, "!")
        await work(members[2], "!")
        with pytest.raises(VersionNotInForce, match=r"reads the index Indexed\.by_due"):
            await member.group.query(Indexed.matches())
    await members[2].restart(machine=Indexed)
    await members[2].group.upgrade()
    for member in (*members, *members):
        if random.randrange(2):
            await member.group.snapshot()
        await member.restart(machine=Indexed)
        assert await member.group.query(Indexed.matches())
        await work(member, "")
        for each in members:
            assert await each.group.query(Indexed.matches())


@pytest.mark.slow
@pytest.mark.usefixtures("sliced")
async def test_added_index_equals_a_scan_across_restarts(members: Members) -> None:
    await check_in_group(members)


test_planted_bug_is_detected = detection_test(
    {
        "misses changes in place": (lambda: check_in_harness(400), skips(Tracker._follow_fields)),
        "ignores rows before the cursor": (
            lambda sliced: check_unfinished_builds(40),
            skips(IndexKeeper._update_unfinished),
        ),
        "keeps old entries in a group": (check_in_group, returns(Tracker._delete, True)),
    },
    CommandFailed,
    match="assert",
)
