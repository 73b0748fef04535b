"""An import has the same outcome whether it packs its rows or sends them one by one.

The rollout runs in the simulator, which repeats the timing of calls and restarts exactly.
"""

import re
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from math import inf
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Annotated, Any, ClassVar

import pytest
from click.testing import CliRunner
from msgspec.structs import astuple
from pydantic import SecretStr

from mosaik import (
    ImportStopped,
    IndexOf,
    Local,
    Machine,
    Rejected,
    Table,
    TaskRun,
    command,
    query,
    task,
)
from mosaik.admin.state import StateReader
from mosaik.cli.log.dump import decode_payload
from mosaik.cli.state import history
from mosaik.errors import PermissionDenied
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.declarations.schedule import CancelTimer
from mosaik.machines.machine.evaluation import packs
from mosaik.machines.machine.evaluation.transaction import Transaction
from mosaik.machines.machine.replication.leader import tip
from mosaik.machines.machine.tasks.store import TaskStore
from mosaik.machines.machine.views.elements import Elements
from mosaik.primitives.pack import PACK_NAME, Pack, encode_pack
from mosaik.protocol.calls import importing
from mosaik.protocol.calls.command_codec import CommandCodec
from mosaik.protocol.calls.importing import Import
from mosaik.state_machine.protocol.events import EventRequest
from tests.groups.upgrades.rollout import NEW, rollout
from tests.planting import detection_test, returns, skips
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members
from tests.support.probes import replica_of


@dataclass
class Item:
    label: int
    shelf: int
    notes: list[Any] = field(default_factory=list[Any])


@task
def ship(run: TaskRun, number: int) -> None:
    pass


class Depot(Machine, name="depot", tasks=[ship]):
    items: Table[int, Item] = Table()
    by_label: Annotated[Table[int, int], IndexOf("items", "label", unique=True)]
    by_shelf: Annotated[Table[tuple[int, int], int], IndexOf("items", "shelf")]
    spare: dict[int, Item] = {}
    recent: deque[int] = deque(maxlen=3)
    featured: Item | None = None
    total: int = 0
    ids: set[int | str] = set()
    runs: ClassVar[Local[Counter[str]]] = Counter()
    lent: ClassVar[Local[list[Item | None]]] = []

    @command
    def put(self, key: int, number: int) -> None:
        self.items[key] = Item(number, key % 2)

    @command
    def insert(self, key: int, number: int) -> Item:
        if key in self.items:
            raise Rejected(f"{key} exists")
        self.items[key] = Item(100 + key, number % 2)
        return self.items[key]

    @command
    def modify(self, key: int, number: int) -> None:
        if (item := self.items.get(key)) is not None:
            item.shelf = number % 3
            item.notes.append(number)

    @command
    def delete(self, key: int, number: int) -> None:
        self.items.pop(key, None)
        self.spare.pop(number, None)

    @command
    def count(self, key: int, number: int) -> None:
        self.total += number + len(self.by_label)
        self.recent.append(sum(it for _, it in self.by_shelf.range(prefix=(key % 3,))))

    @command
    def announce(self, key: int, number: int) -> None:
        # A volatile group counts its revisions from a multiple of 1000.
        self.emit(f"{key} {self.event_revision % 1000} {self.context.caller}", number)

    @command
    def alias(self, key: int, number: int) -> None:
        if key in self.items:
            self.spare[number] = self.items[key]

    @command
    def feature(self, key: int, number: int) -> None:
        if self.featured is not None and number % 2:
            self.spare[key] = self.featured
        else:
            self.featured = Item(key, number)

    @command
    def lend(self, key: int, number: int) -> None:
        self.lent[:] = self.items.get(key), self.featured

    @command
    def tamper(self, key: int, number: int) -> None:
        for item in filter(None, self.lent):
            item.notes.append(number)

    @command
    def spoil(self, key: int, number: int) -> Any:
        if number % 2:
            return print
        self.spare[key] = Item(0, 0, [print])
        return None

    @command
    def swap(self, key: int, number: int) -> None:
        if key % 2:
            self.items.clear()
        else:
            self.spare = {number: Item(key, number)}

    @command
    def attempt(self, key: int, number: int) -> None:
        try:
            self.modify(key, number)
            self.put(key + 1, number)
        except Rejected:
            self.total -= 1

    @command
    def divide(self, key: int, number: int) -> None:
        self.total += key
        self.total //= number

    @command
    def plan(self, key: int, number: int) -> None:
        if number % 3:
            self.schedule(Depot.put(key, number), after=1e6, key=str(key))
        else:
            self.cancel(str(key))

    @command
    def enqueue(self, key: int, number: int) -> None:
        self.ids.add(ship.using(after=1e6, key=str(key)).enqueue(number))

    @command
    def identify(self, key: int, number: int) -> None:
        try:
            self.ids.add(self.context.cursor.index)
        except Exception:
            self.total += key + number

    @command
    def fill(self, key: int, size: int) -> None:
        self.runs["fill"] += 1
        self.spare[key] = Item(0, 0, ["x" * size])

    @command
    def ignore(self, value: Any) -> None:
        pass

    @command
    def login(self, password: SecretStr) -> None:
        self.total += len(password.get_secret_value())

    @query
    def everything(self) -> str:
        tables = self.items, self.by_label, self.by_shelf, self.spare
        rest = [*self.recent], self.featured, self.total, len(self.ids)
        return repr(([[*each.items()] for each in tables], rest))


STEPS: list[Any] = [
    *(Depot.put, Depot.insert, Depot.modify, Depot.delete, Depot.count, Depot.announce),
    *(Depot.alias, Depot.feature, Depot.spoil, Depot.swap, Depot.attempt, Depot.divide),
    *(Depot.plan, Depot.enqueue, Depot.identify),
]


@pytest.fixture(autouse=True)
def eager_packs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pack every round of two rows or more, however slow the computer is."""
    monkeypatch.setattr(importing, "_MIN_PACK_ROWS", 2)
    monkeypatch.setattr(importing, "_MAX_PACK_PAUSE", 0)
    monkeypatch.setattr(packs, "_CPU_SECONDS", inf)
    monkeypatch.setattr(packs, "_FRACTION", inf)


def counts_of(group: Any) -> dict[str, dict[str, int]]:
    return dict(replica_of(group).activity.commands.by_name)


async def history_of(group: Any) -> list[Any]:
    """Return all changes of the attributes, except for their indexes and times."""
    with TemporaryDirectory() as directory:
        await group.backup(path := Path(directory, "backup"))
        names = "items", "by_label", "by_shelf", "spare", "recent", "featured", "total"
        changes = chain.from_iterable(map(StateReader(path).history, names))
        return [repr(astuple(it)[2:]) for it in changes]


async def outcome(
    members: Members, rows: list[Any], round_rows: int, *, is_packed: bool
) -> tuple[Any, int]:
    """Import rows, and continue after each stop. Return all that can be observed, and the number of packs."""

    def resize(work: Import, *_: object) -> None:
        work._round_rows = round_rows

    machine, seen, skip = Depot(), list[Any](), 0
    credential = KEY.issue("loader", role="write")
    member = await members.start(SERVING, machine=machine)
    async with member.client(Depot(), key=credential) as client:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Import, "_resize", resize)
            if not is_packed:
                patch.setattr(importing, "_MIN_PACK_ROWS", inf)
                returns(Transaction.keep, False).plant(patch)
            first = await client.read_events(EventRequest())
            while skip < len(rows):
                try:
                    seen.append(
                        await client.execute_each(
                            rows,
                            skip=skip,
                            on_rejected=lambda row, it: seen.append((row, repr(it))),
                        )
                    )
                    break
                except ImportStopped as stop:
                    errors = {row: re.sub(r"\d+", "", repr(it)) for row, it in stop.failed.items()}
                    seen.append((stop.skip, errors, stop.in_doubt))
                    skip = max(stop.skip, *stop.failed)
        runner = runner_of(machine)
        assert runner is not None
        page = await client.read_events(EventRequest(since=first.revision, limit=1000, wait=0))
        counts = counts_of(member.group)
        pack_count = counts.pop(PACK_NAME, {}).get("succeeded", 0)
        observed = {
            "reports": seen,
            "state": await client.query(Depot.everything()),
            "history": await history_of(member.group),
            "events": [(it.key, it.value) for it in page.events],
            "timers": sorted((it.key, it.command) for it in runner.timers()),
            "tasks": sorted(map(TaskStore(runner.rows).call_of, TaskStore(runner.rows).all())),
            "metrics": {name: it for name, it in counts.items() if not name.startswith("@")},
        }
    await member.stop()
    return observed, pack_count


async def compare(members: Members, rows: list[Any], round_rows: int) -> None:
    packed, pack_count = await outcome(members, rows, round_rows, is_packed=True)
    expected, none = await outcome(members, rows, round_rows, is_packed=False)
    assert packed == expected
    assert pack_count > none == 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
async def test_generated_rows_have_the_same_outcome_packed_and_one_by_one(
    seed: int, members: Members
) -> None:
    random = Random(seed)
    steps = [Depot.put, Depot.delete, *random.sample(STEPS, 5)]
    rows = [random.choice(steps)(random.randrange(5), random.randrange(20)) for _ in range(60)]
    rows.insert(random.randrange(20, 60), "no command")
    await compare(members, rows, random.choice([2, 3, 5, 9, 30]))


#: Rows that a shared transaction could get wrong. They follow two first rows.
CASES = {
    "object in a row": [Depot.lend(1, 0), Depot.tamper(1, 5)],
    "equal object": [Depot.put(1, 1), Depot.modify(1, 5)],
    "row that is written back": [Depot.put(2, 2), Depot.put(1, 3), Depot.put(1, 1)],
    "duplicate that is removed": [Depot.put(3, 3), Depot.put(2, 1), Depot.delete(1, 0)],
    "object in an attribute": [Depot.feature(1, 0), Depot.lend(0, 0), Depot.tamper(1, 5)],
    "rejection": [Depot.insert(2, 0), Depot.insert(2, 0), Depot.insert(3, 0)],
    "rows after a complete transaction": [
        Depot.enqueue(1, 1),
        Depot.enqueue(2, 2),
        Depot.divide(1, 0),
        Depot.count(1, 1),
    ],
    "revisions of events": [Depot.announce(1, 1), Depot.plan(1, 1), Depot.announce(2, 2)],
    "id from the log index": [Depot.identify(1, 1), Depot.identify(1, 1)],
}


@pytest.mark.slow_variants
@pytest.mark.parametrize("name", CASES)
async def test_rows_that_depend_on_each_other_have_the_same_outcome_packed(
    name: str, members: Members
) -> None:
    # The first round has one row, and the second gives the attributes their rows.
    start = [Depot.put(1, 1), *(Depot.fill(0, it) for it in range(8))]
    await compare(members, start + CASES[name], 8)


test_planted_bug_is_detected = detection_test(
    {
        "a row shares its objects with the next": (
            partial(
                test_rows_that_depend_on_each_other_have_the_same_outcome_packed,
                name="object in a row",
            ),
            skips(Elements.keep_writes),
        ),
    },
    match=r"assert \{",
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "limit",
    [
        (tip, "_ROOM", 3000),
        (packs, "_ENOUGH_BYTES", 1000),
        (packs, "_CPU_SECONDS", -1),
        (packs, "_FRACTION", -1),
    ],
)
async def test_rows_that_exceed_a_limit_only_together_are_applied(
    limit: tuple[Any, str, int], monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(*limit)
    member = await members.start(SERVING, machine=Depot)
    before = await member.group.execute(Depot.fill(0, 0))
    assert await member.group.execute_each(Depot.fill(it, 2000) for it in range(15)) == 15
    assert await member.group.execute(Depot.fill(0, 0)) - before > 15
    assert counts_of(member.group)["fill"]["succeeded"] == 17


@pytest.mark.slow
async def test_rows_share_entries_and_run_once_and_history_names_their_commands(
    tmp_path: Path, members: Members
) -> None:
    Depot.runs.clear()
    member = await members.start(SERVING, machine=Depot)
    before = await member.group.execute(Depot.put(0, 0))
    await member.group.execute_each(Depot.fill(it, 1) for it in range(127))
    assert await member.group.execute(Depot.put(0, 0)) - before == 8
    await member.group.backup(tmp_path / "backup")
    await member.stop()
    assert Depot.runs == {"fill": 127}
    (change,) = StateReader(tmp_path / "backup").history("spare", 100)
    assert (change.command, change.arguments) == ("fill", {"key": 100, "size": 1})


async def test_import_of_rows_that_cannot_be_packed_tries_ever_fewer_packs(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(importing, "_MAX_PACK_PAUSE", 32)
    monkeypatch.setattr(importing, "MAX_ROUND_ROWS", 2)
    member = await members.start(SERVING, machine=Depot)
    await member.group.execute_each([Depot.identify(0, 0)] * 41)
    assert counts_of(member.group)[PACK_NAME]["deferred"] == 5


async def test_pack_gives_a_client_no_further_rights(members: Members) -> None:
    encode: Callable[[Any], bytes] = CommandCodec(Depot()).encode_checked
    pack: Any = Pack([encode(Depot.put(1, 1))])
    member = await members.start(SERVING, machine=Depot)
    async with member.client(Depot(), key=KEY.issue("reader", role="read")) as reader:
        with pytest.raises(PermissionDenied):
            await reader.execute(pack)
    async with member.client(Depot()) as client:
        await client.execute(Depot.plan(1, 1))
        too_deep = encode(Depot.ignore(0))[:-1] + b"\x91" * 200 + b"\x00"
        for call in encode(CancelTimer("1")), encode(pack), b"\xc1", too_deep:
            forged: Any = Pack([call])
            assert (await client.execute(forged)).result == 0
    assert len(await member.group.timers.list()) == 1


async def test_pack_ends_before_a_call_that_cannot_be_decoded(members: Members) -> None:
    encode = CommandCodec(Depot()).encode_checked
    pack: Any = Pack([encode(Depot.fill(1, 1)), b"\xc1", encode(Depot.fill(2, 1))])
    Depot.runs.clear()
    member = await members.start(SERVING, machine=Depot)
    async with member.client(Depot()) as client:
        assert (await client.execute(pack)).result == 1
    assert Depot.runs == {"fill": 1}


async def test_rejection_in_a_pack_runs_no_earlier_row_again(members: Members) -> None:
    Depot.runs.clear()
    rows = [Depot.insert(1, 1) if it % 5 == 4 else Depot.fill(it, 1) for it in range(30)]
    member = await members.start(SERVING, machine=Depot)
    assert await member.group.execute_each(rows, on_rejected=lambda _row, _error: None) == 25
    assert Depot.runs == {"fill": 24}


async def test_history_command_prints_the_cause_of_each_row(
    tmp_path: Path, members: Members
) -> None:
    member = await members.start(SERVING, machine=Depot)
    await member.group.execute_each(Depot.fill(it, 1) for it in range(15))
    await member.group.backup(tmp_path / "backup")
    await member.stop()
    result = CliRunner().invoke(history, ["spare", "--from", str(tmp_path / "backup")])
    assert re.findall(r"fill\(key=(\d+), size=1\)", result.output) == [*map(str, range(15))]


def test_dump_masks_the_secrets_in_a_pack() -> None:
    call = CommandCodec(Depot()).encode_checked(Depot.login(SecretStr("hunter2")))
    assert decode_payload(encode_pack(Pack([call])))["calls"] == [decode_payload(call)]


@pytest.mark.slow
@pytest.mark.parametrize("sender", ["client", "follower"])
@pytest.mark.parametrize("is_leader_new", [False, True])
def test_import_during_a_rollout_packs_until_the_row_that_needs_an_addition(
    sender: str, is_leader_new: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    results: list[int] = []
    send_pack = Import._send_pack

    async def spy(work: Import, current: Any) -> int | None:
        done = await send_pack(work, current)
        results.append(current.outcomes.count(None))
        return done

    monkeypatch.setattr(Import, "_send_pack", spy)
    rows = [NEW.put(str(it), urgent=it == 12) for it in range(1, 30)]

    async def work(target: Any) -> Any:
        with pytest.raises(ImportStopped, match=r"row 12 \(AdditionNotInForce") as stop:
            await target.execute_each(rows)
        return stop.value.skip

    with rollout() as group:
        cluster, (old, new, other) = group.cluster, group.nodes
        group.deploy(NEW, new, other, leader=other if is_leader_new else old)
        if sender == "client":
            skip = group.client(NEW).run(work)
        else:
            skip = cluster.run(new, work(cluster.group(new)))
        assert group.calls() == [str(it) for it in range(1, skip + 1) if it != 12]
        assert results[:2] == [2, 4]
