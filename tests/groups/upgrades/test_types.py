"""Enums, literals, results, events and state types that differ between versions of a machine."""

# The classes of each release are built at run time, as if their module had been edited.
# mypy: disable-error-code="valid-type,name-defined,misc"
# pyright: basic, reportInvalidTypeForm=false

import enum
from collections import deque
from dataclasses import make_dataclass
from types import SimpleNamespace
from typing import Annotated, Any, Literal, NotRequired, TypedDict

import pydantic
import pytest

from mosaik import Machine, Since, Unknown, command, query
from mosaik.coordination import watch
from mosaik.encoding.schema import describe_schema, required_version_of
from mosaik.errors import CodecError, ConfigError, GroupMismatch, VersionNotInForce
from mosaik.state_machine.values.unknown import replace_unknown_literals
from mosaik.testing import MachineHarness
from tests.groups.upgrades.support import MANUAL_UPGRADE, start_error
from tests.machines.machine.returned.shop import RENAMED, fee, shop
from tests.support.members import SERVING, Members, Settings


def release(version: int) -> Any:
    is_new = version > 1

    class Kind(enum.Enum):
        EMAIL = "email"
        if version > 1:
            SMS = "sms"
            __since__ = {"SMS": 2}

    speed: Any = Literal["slow"]
    speed = speed | Annotated[Literal["fast"], Since(2)] if is_new else speed
    retry: Any = make_dataclass("Retry", [("delays", list[int])])
    added: Any = [("retry", Annotated[retry | None, Since(2)], None)] if is_new else []
    job: Any = make_dataclass("Job", [("kind", Kind), ("speed", speed), *added])
    done, cancelled = (make_dataclass(name, [("id", int)]) for name in ("Done", "Cancelled"))
    outcome: Any = done | cancelled if is_new else done

    class Queue(Machine, name="queue", version=version, events=[job]):
        jobs: list[job] = []

        @command
        def submit(self, each: job) -> None:
            self.jobs.append(each)
            self.emit("jobs", each)

        @command
        def claim(self) -> job:
            return self.jobs.pop()

        @query
        def counts(self) -> dict[Kind, list[speed]]:
            return {each.kind: [each.speed] for each in self.jobs}

        @query
        def last(self) -> outcome:
            return cancelled(7)

    return SimpleNamespace(Queue=Queue, Job=job, Kind=Kind, Retry=retry)


OLD, NEW = release(1), release(2)
SMS, FAST = Unknown("Kind", "sms"), Unknown("", "fast")


@pytest.mark.slow
async def test_new_member_is_refused_until_its_version_is_in_force(members: Members) -> None:
    member = await members.start(machine=OLD.Queue, consensus=MANUAL_UPGRADE)
    group = await member.restart(machine=NEW.Queue)
    jobs = [NEW.Job(NEW.Kind.SMS, "slow"), NEW.Job(NEW.Kind.EMAIL, "fast"), NEW.Job("sms", "slow")]
    for job in jobs:
        with pytest.raises(VersionNotInForce):
            await group.execute(NEW.Queue.submit(job))
    await group.execute(NEW.Queue.submit(NEW.Job(NEW.Kind.EMAIL, "slow")))
    group = await member.restart(machine=OLD.Queue)
    assert await group.query(OLD.Queue.counts()) == {OLD.Kind.EMAIL: ["slow"]}
    group = await member.restart(machine=NEW.Queue)
    await group.upgrade()
    await group.execute_many([NEW.Queue.submit(job) for job in jobs])


async def test_old_client_reads_new_members_as_unknown_and_drops_new_fields(
    members: Members,
) -> None:
    members.defaults = Settings()
    member = await members.start(SERVING, machine=NEW.Queue)
    async with member.client(OLD.Queue()) as client:
        assert client.machine_version == 2
        await member.group.execute(NEW.Queue.submit(NEW.Job(NEW.Kind.SMS, "fast", NEW.Retry([1]))))
        assert await client.query(OLD.Queue.counts()) == {SMS: [FAST]}
        assert await client.query(OLD.Queue.last()) == Unknown("Cancelled", {"id": 7})
        job = (await client.execute(OLD.Queue.claim())).result
        assert job == OLD.Job(SMS, FAST)
        assert (await anext(watch(client, type=OLD.Job, since=0))).value == job
        with pytest.raises(CodecError):
            await client.execute(OLD.Queue.submit(job))


@pytest.mark.slow
async def test_members_with_old_and_new_code_read_each_others_results(members: Members) -> None:
    old, new = shop(), shop(*fee(5), *RENAMED)
    leader, follower, _ = await members.form(3, machine=old)
    group = await follower.restart(machine=new)
    assert vars((await group.execute(new.pay(700))).result) == {
        "number": 1,
        "fee": 5,
        "amount": 700,
    }
    await leader.group.transfer_leadership(follower.peer)
    assert vars((await leader.group.execute(old.pay(700))).result) == {"number": 1, "total": 700}


def test_marked_literal_in_a_model_needs_its_version() -> None:
    class Order(pydantic.BaseModel):
        speed: Literal["slow"] | Annotated[Literal["fast"], Since(2)] | None

    required: Any = required_version_of(list[Order])
    assert [required([Order(speed=each)]) for each in (None, "slow", "fast")] == [1, 1, 2]


def test_mark_on_a_literal_leaves_the_same_value_elsewhere_alone() -> None:
    other = Literal["a", "b"]
    old = tuple[Literal["a"], other]
    new: Any = tuple[Literal["a"] | Annotated[Literal["b"], Since(2)], other]
    assert describe_schema(new, 1) == describe_schema(old, 1)
    assert describe_schema(new, 2) == describe_schema(tuple[other, other], 2)
    required: Any = required_version_of(new)
    assert [required(("a", "b")), required(("b", "a"))] == [1, 2]


@pytest.mark.parametrize(
    ("base", "marks"), [(enum.Enum, {"C": 2}), (enum.Enum, ["B"]), (enum.Flag, {"B": 2})]
)
def test_invalid_mark_on_an_enum_is_refused(base: Any, marks: Any) -> None:
    kind = base("Kind", ["A", "B"])
    kind.__since__ = marks
    with pytest.raises(CodecError, match="__since__ must be"):
        describe_schema(kind, 1)


Slow = Literal["slow"]


class Model(pydantic.BaseModel):
    speed: Slow


class Typed(TypedDict):
    speed: Slow
    then: NotRequired[Slow | None]


@pytest.mark.parametrize(
    ("of", "result", "expected"),
    [
        (deque[Slow | None], deque(["slow", None, "fast"]), deque(["slow", None, FAST])),
        (tuple[str, Slow, Slow | str], ("fast",) * 3, ("fast", FAST, "fast")),
        (Typed | None, {"speed": "fast"}, {"speed": FAST}),
        (Model, Model.model_construct(speed="fast"), Model.model_construct(speed=FAST)),
    ],
)
def test_only_a_value_that_its_literal_lacks_is_marked(of: Any, result: Any, expected: Any) -> None:
    assert replace_unknown_literals(result, of, {}) == expected


def holding(of: Any) -> Any:
    class Ledger(Machine, name="ledger"):
        entries: dict[str, of] = {}

        @command
        def clear(self) -> None:
            self.entries.clear()

    return Ledger


def record(name: str = "Entry", **fields: Any) -> Any:
    return make_dataclass(name, [(field, of, None) for field, of in fields.items()])


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_changed_type_of_an_attribute_stops_the_node(
    members: Members, has_snapshot: bool
) -> None:
    member = await members.start(machine=holding(int))
    if has_snapshot:
        await member.group.snapshot()
    await member.stop()
    error = await start_error(member, machine=holding(str))
    assert isinstance(error, GroupMismatch)
    assert "Ledger.entries[value] was changed from int to str" in str(error)
    await member.restart(machine=holding(int | str))


@pytest.mark.slow
def test_harness_refuses_another_state_type_and_accepts_a_wider_one() -> None:
    for old, new in [(list[int], set[int]), (record(a=int), record(a=str))]:
        with pytest.raises(ConfigError, match="stored values keep their type"):
            MachineHarness(holding(old)).restart(holding(new))
    for old, new in [
        (record(a=int), record("Renamed", a=int | None, b=str)),
        (record(a=int), record(a=int) | record("Other", a=str)),
        (OLD.Job, NEW.Job),
        (Any, int),
    ]:
        MachineHarness(holding(old)).restart(holding(new))


def numbering(members: str, where: str) -> Any:
    status: Any = enum.Enum("Status", members)  # It numbers them as `auto()` does.
    held, taken, given = (status if where == it else int for it in ("state", "argument", "result"))

    class Jobs(Machine, name="jobs"):
        jobs: list[held] = []

        @command
        def finish(self, how: taken | None = None) -> given | None:
            self.jobs.append(status["DONE"])
            return None

    return Jobs


@pytest.mark.slow_variants
@pytest.mark.parametrize("where", ["state", "argument", "result"])
def test_renumbered_member_of_an_enum_is_refused(where: str) -> None:
    with pytest.raises(ConfigError, match=r"Status\.DONE was changed from 2 to 1"):
        MachineHarness(numbering("NEW DONE", where)).restart(numbering("DONE NEW", where))
    with pytest.raises(ConfigError, match="__stored_as__"):
        MachineHarness(numbering("NEW DONE", where)).restart(numbering("NEW FINISHED", where))


def test_snapshot_is_not_restored_as_another_member_of_an_enum() -> None:
    old = numbering("NEW DONE", "state")()
    old.finish()
    longer, shifted = (numbering(it, "state")() for it in ("NEW DONE FAILED", "NEW RUNNING DONE"))
    longer.restore(old.snapshot())
    shifted.restore(old.snapshot())
    assert longer.jobs[0].name == "DONE"
    with pytest.raises(CodecError, match=r"Status\.DONE was saved as 2, but is 3"):
        shifted.finish()


def test_harness_refuses_a_new_member_that_is_passed_as_its_value() -> None:
    with pytest.raises(VersionNotInForce):
        MachineHarness(NEW.Queue, version=1).execute(NEW.Queue.submit(NEW.Job("sms", "slow")))
