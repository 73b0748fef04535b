"""A reader fills a missing field only with its recorded default, and refuses any other gap."""

from datetime import datetime
from typing import Any

import pytest
from pydantic import BaseModel

from mosaik import Machine, Unknown, command
from mosaik.coordination import watch
from mosaik.errors import CodecError, ConfigError, Rejected, VersionNotInForce
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.testing import MachineHarness
from tests.groups.upgrades.releases import Edit, release
from tests.machines.machine.returned.shop import (
    DELETED,
    DURABLE,
    RENAMED,
    RETIRED,
    UNMARKED,
    deploy,
    fee,
    names_of,
    shop,
)
from tests.support.members import SERVING, Members

FIRST = shop()


class Group:
    """A group that has run some releases. Each has written a result and a rejection."""

    def __init__(self, *releases: list[Edit], rollout: bool = False) -> None:
        machines = [shop(*each) for each in releases]
        self.harness: Any = MachineHarness(machines[0])
        self.written = [self._write(machines[0])]
        for machine in machines[1:]:
            self.harness.restart(machine, rollout=rollout and machine is machines[-1])
            self.written.append(self._write(machine))

    def _write(self, machine: Any) -> tuple[bytes, bytes]:
        names, codec = names_of(machine), self.harness.machine._mosaik_runner.returned.logged
        return codec.encode(names["receipt"](700)), codec.encode(names["declined"](2000))

    def read(self, release: int, reader: list[Edit]) -> tuple[object, object]:
        """Return the fields that a client with some code sees, or why it sees none."""
        returned: Any = internals_of(shop(*reader)()).returned
        codec = returned(self.harness.machine._mosaik_runner.spec).codec
        result, rejection = self.written[release]
        error = codec.read(rejection)
        assert error.args == ("too much",)
        attributes = error.__notes__[0] if error.__class__ is Rejected else error.__dict__
        try:
            return codec.read(result).__dict__, attributes
        except CodecError as refusal:
            return str(refusal), attributes


def _with_fee(value: int) -> tuple[object, object]:
    return {"number": 1, "fee": value, "total": 700}, {"fee": value, "limit": 2000}


def _is_refused(seen: tuple[object, object], reason: str) -> bool:
    return all(isinstance(each, str) and reason in each for each in seen)


@pytest.mark.slow
def test_added_field_has_its_recorded_default_after_an_edit_of_that() -> None:
    group = Group([], fee(5), fee(30), [*fee(30), *RENAMED])
    assert group.read(0, fee(30)) == _with_fee(5)
    assert group.read(2, []) == ({"number": 1, "total": 700}, {"limit": 2000})


@pytest.mark.slow
def test_recorded_default_stays_when_its_class_becomes_stored_and_no_longer_is() -> None:
    stored = ("    paid: int = 0\n", "    paid: int = 0\n    last: list[Receipt] = []\n")
    group = Group([], fee(5), [*fee(30), stored], [*fee(40), stored, *RENAMED], fee(50))
    assert group.read(0, fee(50)) == _with_fee(5)


def test_pending_field_has_the_default_that_will_be_recorded() -> None:
    assert Group([], fee(5), rollout=True).read(0, fee(5)) == _with_fee(5)


def test_pending_field_without_a_constant_default_is_an_error() -> None:
    clock = (
        "    number: int\n",
        "    number: int\n    at: int = field(default_factory=lambda: id(1))\n",
    )
    assert "Receipt.at, which has no constant default" in str(Group([]).read(0, [clock])[0])


def test_renamed_field_keeps_its_value_both_ways() -> None:
    group = Group([], RENAMED)
    assert group.read(0, RENAMED) == ({"number": 1, "amount": 700}, {"most": 2000})
    assert group.read(1, []) == ({"number": 1, "total": 700}, {"limit": 2000})


def test_field_that_a_client_has_renamed_without_a_mark_is_an_error() -> None:
    assert _is_refused(Group([]).read(0, UNMARKED), "StoredAs(")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("releases", "rollout"),
    [([RETIRED], True), ([RETIRED], False), ([RETIRED, DELETED], False)],
    ids=["pending", "in force", "deleted"],
)
def test_retired_field_is_an_error_for_older_code(
    releases: list[list[Edit]], rollout: bool
) -> None:
    group = Group([], *releases, rollout=rollout)
    assert _is_refused(group.read(-1, []), "is retired")
    assert group.read(0, []) == ({"number": 1, "total": 700}, {"limit": 2000})
    assert group.read(0, RETIRED) == ({"number": 1, "total": 0}, {"limit": 0})


def test_retired_field_does_not_get_the_default_from_its_addition() -> None:
    group = Group(DELETED, [], RETIRED, rollout=True)
    assert group.read(0, []) == ({"number": 1, "total": 0}, {"limit": 0})
    assert _is_refused(group.read(2, []), "is retired")


@pytest.mark.slow
def test_name_of_a_retired_field_cannot_be_used_again() -> None:
    with pytest.raises(ConfigError, match=r'Receipt\.total .*StoredAs\("total_2"\)'):
        Group([], RETIRED, DELETED, [])
    again = [
        ("total: int", "total: Annotated[int, StoredAs('total_2')]"),
        ("limit: int", "limit: Annotated[int, StoredAs('limit_2')]"),
    ]
    assert Group([], RETIRED, DELETED, again).read(0, again)[0] == {"number": 1, "total": 0}


@pytest.mark.slow
def test_class_of_a_release_that_was_never_in_force_is_not_filled() -> None:
    def gift(line: str) -> list[Edit]:
        return [
            ("def receipt(", f"@dataclass\nclass Gift: {line}\ndef receipt("),
            ("events=[Receipt]", "events=[Receipt, Gift]"),
        ]

    group = Group([], gift("cents: int = 0"), rollout=True)
    runner = group.harness.machine._mosaik_runner
    _, event = runner.returned.encode_event(
        "a", names_of(type(group.harness.machine))["Gift"](700), lambda: None
    )
    group.harness.restart(shop(*gift("amount: int = 0")))
    with pytest.raises(CodecError, match=r"Gift\.amount, for which no default is recorded"):
        group.harness.machine._mosaik_runner.returned.event_reader(Any)(event)
    group.harness.restart(FIRST)
    read = group.harness.machine._mosaik_runner.returned.event_reader(Any)
    assert read(event) == Unknown("Gift", {"cents": 700})


def test_renamed_rejection_with_its_tag_arrives_both_ways() -> None:
    tagged = [("Declined", "Refused"), ("(Rejected):\n", "(Rejected):\n    __tag__ = 'Declined'\n")]
    group = Group([], tagged)
    assert group.read(0, tagged)[1] == group.read(1, [])[1] == {"limit": 2000}


def test_command_waits_for_the_retirement_of_a_field_of_its_result() -> None:
    harness = Group([], RETIRED, rollout=True).harness
    machine = harness.machine.__class__
    with pytest.raises(VersionNotInForce, match=r"retirement of Receipt\.total"):
        harness.execute(machine.pay(700))
    harness.upgrade()
    harness.execute(machine.pay(700))
    assert harness.query(machine.total()) == 700


async def test_client_that_could_not_read_a_result_sends_nothing(members: Members) -> None:
    member = await members.start(SERVING, machine=FIRST)
    async with member.client((edited := shop(*UNMARKED))()) as client:
        calls = client.execute(edited.run("self.paid = 1")), client.execute(edited.pay(700))
        await calls[0]
        with pytest.raises(VersionNotInForce, match=r'StoredAs\("total"\)'):
            await calls[1]
        assert await client.query(edited.total()) == 1


@pytest.mark.slow
async def test_old_client_is_refused_what_has_a_retired_field(members: Members) -> None:
    member = await members.add(DURABLE)
    for machine in (FIRST, shop(*RETIRED)):
        await deploy(member, machine)
        await member.group.execute(machine.pay(700))
    await deploy(member, shop(*DELETED))
    async with member.client(FIRST()) as client:
        with pytest.raises(VersionNotInForce, match=r"not applied: .*Receipt\.total is retired"):
            await client.execute(FIRST.pay(1))
        with pytest.raises(CodecError, match=r"Receipt\.total is retired"):
            await client.query(FIRST.quote(1))
        with pytest.raises(VersionNotInForce, match=r"Receipt\.total is retired"):
            watch(client, type=names_of(FIRST)["Receipt"])
        assert await client.query(FIRST.total()) == 1400
        events = watch(client, since=0)
        assert (await anext(events)).value.total == 700
        with pytest.raises(CodecError, match=r"revision .*Receipt\.total is retired"):
            await anext(events)


@pytest.mark.slow
async def test_cached_result_and_replayed_event_have_the_recorded_default(members: Members) -> None:
    member = await members.add(DURABLE)
    for machine in (FIRST, shop(*fee(5))):
        await deploy(member, machine)
        await member.group.execute(machine.pay(700), idempotency_key="paid")
        with pytest.raises(Rejected):
            await member.group.execute(machine.pay(2000), idempotency_key="declined")
    edited = shop(*fee(30))
    await deploy(member, edited)
    async with member.client(edited()) as client:
        for target in (member.group, client):
            applied = await target.execute(edited.pay(700), idempotency_key="paid")
            with pytest.raises(names_of(edited)["Declined"]) as raised:
                await target.execute(edited.pay(2000), idempotency_key="declined")
            assert (vars(applied.result), vars(raised.value)) == _with_fee(5)
            assert (await anext(watch(target, since=0))).value == applied.result


@pytest.mark.slow
async def test_idle_client_learns_a_new_spec_before_its_command_is_applied(
    members: Members,
) -> None:
    member = await members.add(DURABLE)
    await deploy(member, FIRST)
    retired = shop(*RETIRED)
    await deploy(member, retired, auto_upgrade=False)
    async with member.client(FIRST()) as client:
        assert await client.query(FIRST.total()) == 0
        await member.group.upgrade()
        with pytest.raises(VersionNotInForce, match="the client could not read its result"):
            await client.execute(FIRST.pay(1))


TEXT = """
from dataclasses import dataclass
from enum import StrEnum
from mosaik import Machine, command, query

class State(StrEnum):
    NEW = "new"

Status = str

@dataclass
class Receipt:
    status: Status

class Shop(Machine, name="shop"):
    receipts: list[Receipt] = []

    @command
    def pay(self, status: Status) -> Receipt:
        self.receipts.append(Receipt(status))
        return self.receipts[-1]

    @query
    def last(self) -> Status:
        return self.receipts[-1].status
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_client_older", [True, False])
async def test_client_keeps_its_calls_and_its_type_across_a_change_from_str_to_an_enum(
    members: Members, is_client_older: bool
) -> None:
    member = await members.add(DURABLE)
    old, new = release(source=TEXT), release(("Status = str", "Status = State"), source=TEXT)
    served, caller = (new, old) if is_client_older else (old, new)
    await deploy(member, old)
    await deploy(member, served)
    async with member.client(caller()) as client:
        status = names_of(caller)["Status"]("new")
        paid = await client.execute(caller.pay(status))
        assert repr(paid.result.status) == repr(await client.query(caller.last())) == repr(status)


def test_time_that_pydantic_has_parsed_is_returned_with_its_offset() -> None:
    class Visit(BaseModel):
        at: datetime

    class Clinic(Machine, name="clinic", events=[Visit]):
        @command
        def book(self, text: str) -> Visit:
            self.emit("booked", visit := Visit.model_validate({"at": text}))
            return visit

    booked = MachineHarness(Clinic).execute(Clinic.book("2027-03-01T09:00:00+01:00"))
    assert booked.at.isoformat() == "2027-03-01T09:00:00+01:00"
