"""A command may not mix naive and aware times in the keys of a table or an index."""

from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta
from pathlib import Path
from random import Random
from typing import Annotated, Any, ClassVar

import pytest

from mosaik import (
    ImportStopped,
    IndexOf,
    Local,
    Machine,
    Rejected,
    Table,
    backfill,
    command,
    query,
)
from mosaik.client.corrections import RowEdit
from mosaik.testing import MachineHarness
from tests.support.members import SERVING

AWARE = datetime(2027, 1, 1, tzinfo=UTC)
NAIVE = AWARE.replace(tzinfo=None)
HOUR = timedelta(hours=1)


@dataclass
class Job:
    status: str
    due: datetime | None


class Jobs(Machine, name="jobs", version=2):
    bodies: ClassVar[Local[list[Any]]] = []
    jobs: Table[int, Job]
    by_due: Annotated[
        Table[tuple[str, datetime | None, int], int], IndexOf("jobs", "status", "-due")
    ]
    log: Table[tuple[str, datetime], int]

    @command
    def run(self) -> None:
        self.bodies[-1](self)

    @command
    def add(self, key: int, due: datetime | None, status: str = "open") -> None:
        self.jobs[key] = Job(status, due)

    @backfill("jobs")
    def convert(self, key: int, job: Job) -> None:
        job.due = job.due and job.due.replace(tzinfo=UTC)

    @query
    def count(self, bound: datetime) -> int:
        return self.by_due.count(start=("open", bound))

    def migrate(self, version: int) -> None:
        self.bodies[-1](self)


def machine_with(migrate=lambda _: None, cls=Jobs):
    """Return a harness whose state `migrate` has written, and a function that runs a command on it."""
    harness = MachineHarness(cls, version=1)
    Jobs.bodies[:] = [migrate]
    harness.upgrade()

    def run(body):
        Jobs.bodies[:] = [body]
        harness.execute(cls.run())

    return harness, run


def mix(machine):
    machine.jobs.update({1: Job("open", AWARE), 2: Job("open", NAIVE), 3: Job("done", AWARE)})


@pytest.mark.parametrize(("first", "other"), [(AWARE, NAIVE), (NAIVE, AWARE)])
def test_index_rejects_the_first_time_of_the_other_kind(first, other):
    harness, _ = machine_with()
    harness.execute(Jobs.add(1, first))
    harness.execute(Jobs.add(2, None))
    with pytest.raises(Rejected, match=r"Jobs.by_due cannot hold jobs\[3\]: it has an? \w+ date"):
        harness.execute(Jobs.add(3, other))
    assert ([*harness.machine.jobs], harness.query(Jobs.count(first))) == ([1, 2], 1)
    harness.execute(Jobs.add(3, other, "done"))
    with pytest.raises(Rejected):
        harness.execute(Jobs.add(3, other, "open"))


KEYS = [
    (datetime, lambda at: at),
    (datetime | None, lambda at: at),
    (None, lambda at: ("a", at)),
    (tuple[int, ...] | tuple[int, tuple[bytes, datetime], int], lambda at: (250, (b"\xfb", at), 1)),
    (tuple[datetime, datetime], lambda at: (AWARE, at)),
]


@pytest.mark.parametrize(("of", "key"), KEYS, ids=range(len(KEYS)))
def test_table_rejects_a_mix_at_any_part_of_its_key(of, key):
    class Keyed(Jobs):
        rows: Table[of, int] if of else Table

    _, run = machine_with(cls=Keyed)
    run(lambda it: it.rows.update({key(AWARE): 1}))
    with pytest.raises(Rejected, match="has a naive datetime where another key has an aware"):
        run(lambda it: it.rows.update({key(NAIVE): 1}))


def test_bytes_that_only_look_like_the_kind_of_a_time_are_no_mix():
    class Keyed(Jobs):
        rows: Table[tuple[datetime, int], int]

    harness, run = machine_with(cls=Keyed)
    keys = [(AWARE + timedelta(microseconds=it), it) for it in range(256)]
    keys += [(AWARE, it) for it in (4, 5, 250, 251)]
    run(lambda it: it.rows.update(dict.fromkeys(keys, 0)))
    assert len(harness.machine.rows) == 260


def test_only_the_end_of_a_command_counts():
    def convert(machine):
        for key in 1, 2:
            machine.add(key, NAIVE)

    harness, run = machine_with()
    with pytest.raises(Rejected):
        run(mix)
    harness.execute(Jobs.add(1, AWARE))
    harness.execute(Jobs.add(2, AWARE))
    run(convert)
    assert harness.query(Jobs.count(NAIVE)) == 2


def test_mixed_rows_can_be_added_changed_and_deleted():
    harness, run = machine_with(mix)
    harness.execute(Jobs.add(2, NAIVE + HOUR))
    harness.execute(Jobs.add(4, NAIVE))
    with pytest.raises(Rejected):
        harness.execute(Jobs.add(5, NAIVE, "done"))
    run(lambda it: setattr(it, "jobs", Table({**it.jobs, 5: Job("open", AWARE)})))
    run(lambda it: setattr(it.jobs[4], "status", "done"))
    run(lambda it: it.jobs.pop(2))
    assert harness.query(Jobs.count(AWARE)) == 2
    with pytest.raises(Rejected):
        harness.execute(Jobs.add(2, NAIVE))


def test_backfill_converts_a_table_in_steps():
    harness, run = machine_with(lambda it: [it.add(key, NAIVE) for key in range(3)])
    run(lambda it: it.context.start(Jobs.convert(), key="convert"))
    harness.run_backfills(rows=1)
    with pytest.raises(TypeError, match="naive datetime"):
        harness.query(Jobs.count(AWARE))
    harness.run_backfills()
    assert harness.query(Jobs.count(AWARE)) == 3


def test_new_index_is_built_over_mixed_times():
    class Indexed(Jobs, name="jobs", version=2):
        by_time: Annotated[Table[tuple[datetime, int], int], IndexOf("jobs", "due", skip_none=True)]

    def fill(machine):
        machine.jobs.update({1: Job("open", AWARE), 2: Job("done", NAIVE)})

    harness, _ = machine_with(fill)
    harness.restart(Indexed)
    harness.run_backfills()
    harness.execute(Indexed.add(3, AWARE))
    assert [*harness.machine.by_time.values()] == [2, 1, 3]


def test_timer_that_mixes_times_fails():
    harness, run = machine_with()
    harness.execute(Jobs.add(1, AWARE))
    run(lambda it: it.schedule(Jobs.add(2, NAIVE), key="late", after=1))
    with pytest.raises(TypeError, match=r"cannot hold jobs\[2\]"):
        harness.advance(2)


def test_default_that_is_mixed_can_be_changed():
    class Keyed(Jobs):
        rows: Table[datetime, int] = Table({AWARE: 0, NAIVE: 0})

    harness, run = machine_with(cls=Keyed)
    run(lambda it: it.rows.update({NAIVE + HOUR: 0}))
    assert len(harness.machine.rows) == 3


def test_optional_table_is_checked_from_its_first_assignment():
    class Keyed(Jobs):
        rows: Table[datetime, int] | None = None

    def assign(*keys):
        run(lambda it: setattr(it, "rows", Table(dict.fromkeys(keys, 0)) or None))

    _, run = machine_with(cls=Keyed)
    for before in (), [AWARE], ():
        assign(*before)
        with pytest.raises(Rejected):
            assign(AWARE, NAIVE)


def test_time_of_day_is_no_key():
    with pytest.raises(TypeError, match="a time cannot be a key"):
        Table({time(1): 0})


def mixed_in(keys):
    kinds = [{name for name, at in keys if at.tzinfo is it} for it in (None, UTC)]
    return kinds[0] & kinds[1]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_command_is_rejected_exactly_if_it_mixes_a_span(seed):
    random = Random(seed)

    def draw():
        # No time occurs under two names, so none can move.
        name = random.randrange(3)
        return "abc"[name], random.choice([AWARE, NAIVE]) + (2 * name + random.randrange(2)) * HOUR

    def edit(machine):
        for action, key in steps:
            if action == "clear":
                machine.log.clear()
            elif action == "assign":
                machine.log = Table(machine.log)
            elif action == "put":
                machine.log[key] = 0
            else:
                machine.log.pop(key, None)

    rejected = 0
    for _ in range(4):
        start = {draw(): 0 for _ in range(6)}
        harness, run = machine_with(lambda it, start=start: it.log.update(start))
        for _ in range(15):
            actions = random.choices(["clear", "assign", "put", "pop"], [1, 3, 12, 8], k=4)
            steps = [(action, draw()) for action in actions]
            before, model = harness.machine.log, Jobs()
            model.log = dict(before)
            edit(model)
            if mixed_in(model.log) - mixed_in(before):
                rejected += 1
                with pytest.raises(Rejected):
                    run(edit)
                assert harness.machine.log == before
            else:
                run(edit)
                assert harness.machine.log == model.log
    assert 0 < rejected < 60


@pytest.mark.slow
@pytest.mark.parametrize("rows", ["memory", "file"])
async def test_import_stops_at_the_row_that_a_correction_may_store(members, tmp_path, rows):
    Jobs.bodies[:] = [lambda _: None]
    member = await members.add(SERVING, directory=Path(tmp_path, "node"))
    group = await member.start(
        machine=Jobs, storage="sqlite", steps=lambda it: it.with_row_storage(rows, memory=64 << 10)
    )
    calls = [Jobs.add(it, NAIVE if it == 1500 else AWARE + it * HOUR) for it in range(1501)]
    with pytest.raises(ImportStopped) as stop:
        await group.execute_each(calls)
    assert {row: type(it) for row, it in stop.value.failed.items()} == {1501: Rejected}
    assert await group.query(Jobs.count(AWARE + 2000 * HOUR)) == 1500
    async with member.operator() as operator:
        edits = [RowEdit("jobs", 7, {"due": NAIVE})]
        await operator.apply_correction(await operator.preview_correction(edits, reason="why"))
    await group.execute(calls[-1])
