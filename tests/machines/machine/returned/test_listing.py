"""No result, event or rejection has a class that the description lacks."""

import asyncio
import re
from typing import Any

import pytest

from mosaik.coordination import watch
from mosaik.errors import CodecError, CommandFailed, ConfigError, PermissionDenied, Rejected
from mosaik.machines import KeyValue
from mosaik.testing import MachineHarness
from mosaik.web import http_error
from tests.machines.machine.returned.shop import names_of, shop
from tests.support.members import SERVING, Members

MORE = (
    "def receipt(",
    """
@dataclass
class Refund:
    cents: int

class Reason(Enum):
    LOST = 1

class Closed(Rejected):
    http_status = 423

    def __init__(self, who: str) -> None:
        super().__init__(f"{who} has closed it")

class Short(Rejected):
    def __init__(self, by: Any) -> None:
        super().__init__("short")
        self.by = by

def receipt(""",
)
STORED = ("    paid: int = 0\n", "    paid: int = 0\n    refunds: list[Refund] = []\n")
SHOP = shop(MORE, STORED)


def _run(machine: Any, statement: str) -> Any:
    return MachineHarness[Any](machine).execute(machine.run(statement))


@pytest.mark.parametrize(
    ("value", "name"), [("Refund(1)", "Refund"), ("{'why': [Reason.LOST]}", "Reason")]
)
def test_unlisted_event_fails_with_a_line_that_works(value: str, name: str) -> None:
    statement, listing = f"self.emit('a', {value})", f"events=[Receipt, {name}]"
    with pytest.raises(CodecError, match=re.escape(f"`class Shop(Machine, ..., {listing})`")):
        _run(SHOP, statement)
    with pytest.raises(CodecError, match=re.escape(listing)):
        _run(shop(MORE, STORED), statement)  # To be stored is not to be listed.
    _run(shop(MORE, STORED, ("events=[Receipt]", listing)), statement)


def test_unlisted_rejection_fails_with_a_line_that_works() -> None:
    listing = "rejections=[Declined, Short]"
    with pytest.raises(CodecError, match=re.escape(f"`class Shop(Machine, ..., {listing})`")):
        _run(SHOP, "raise Short(3)")
    with pytest.raises(Rejected) as raised:
        _run(shop(MORE, ("rejections=[Declined]", listing)), "raise Short(3)")
    assert vars(raised.value) == {"by": 3}


@pytest.mark.slow
async def test_group_sends_an_unlisted_rejection_as_a_plain_one_and_logs_the_line(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    leader, follower, _ = await members.form(3, machine=SHOP)
    statement = "raise Short(3)"
    async with leader.client(SHOP()) as client:
        errors: Any = await asyncio.gather(
            follower.group.execute(SHOP.run(statement), idempotency_key="k"),
            follower.group.execute(SHOP.run(statement), idempotency_key="k"),
            client.execute(SHOP.run(statement)),
            client.query(SHOP.read(statement)),
            return_exceptions=True,
        )
    assert [type(each) for each in errors] == [Rejected] * 4
    assert [http_error(each).status for each in errors] == [409] * 4
    assert caplog.text.count("rejections=[Declined, Short]") == 1


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("error = Declined(); error.left = 3; raise error", "add `left: int` to its body"),
        ("error = Declined(); error.limit = Reason.LOST; raise error", "Declined.limit cannot be"),
        ("raise Short(3)", r"rejections=\[Declined, Short\]"),
    ],
)
def test_harness_refuses_rejection_of_command_and_query_alike(statement: str, message: str) -> None:
    harness: Any = MachineHarness(SHOP)
    with pytest.raises(CodecError, match=message):
        harness.execute(SHOP.run(statement))
    with pytest.raises(CodecError, match=message):
        harness.query(SHOP.read(statement))


def test_harness_refuses_query_result_that_a_client_could_not_get() -> None:
    harness: Any = MachineHarness(SHOP)
    assert repr(harness.query(SHOP.read("result = Refund(1)"))) == "Refund(cents=1)"
    with pytest.raises(CodecError, match="the class Reason is not declared"):
        harness.query(SHOP.read("result = Reason.LOST"))


def test_rejection_with_only_a_message_or_of_mosaik_needs_no_listing() -> None:
    with pytest.raises(Rejected, match="ann has closed it") as raised:
        _run(SHOP, "error = Closed('ann'); error.add_note('soon'); raise error")
    assert (type(raised.value).__name__, raised.value.__notes__) == ("Closed", ["soon"])
    with pytest.raises(PermissionDenied) as denied:
        _run(SHOP, "import mosaik; raise mosaik.PermissionDenied('no', 'expired')")
    assert denied.value.reason == "expired"


def test_unlisted_rejection_does_not_fail_a_timer() -> None:
    harness: Any = MachineHarness(SHOP)
    harness.execute(SHOP.run("self.schedule(Shop.run('raise Short(3)'), after=1, key='a')"))
    harness.advance(1)


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        (("events=[Receipt]", "events=Receipt"), "takes a list"),
        (("events=[Receipt]", "events=['Receipt']"), "takes classes"),
        (("events=[Receipt]", "events=[Declined]"), "an event of Shop"),
        (("rejections=[Declined]", "rejections=[ValueError]"), "subclasses of Rejected"),
        (("limit: int", "limit: ValueError"), r"Declined\.limit: .* cannot be saved"),
        (("limit: int", "limit: 'Missing'"), "Missing"),
    ],
)
def test_invalid_listing_is_refused(edit: tuple[str, str], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        shop(edit)


async def test_command_with_unlisted_event_changes_nothing(members: Members) -> None:
    member = await members.start(SERVING, machine=SHOP)
    with pytest.raises(CommandFailed, match="Refund is not listed"):
        await member.group.execute(SHOP.run("self.paid = 1; self.emit('a', Refund(1))"))
    assert await member.group.query(SHOP.total()) == 0


async def test_watch_checks_the_class_of_each_event(members: Members) -> None:
    classes = names_of(SHOP)
    member = await members.start(SERVING, machine=SHOP)
    async with member.client(SHOP()) as client:
        await client.execute(SHOP.run("self.emit('a', {'number': 1}); self.emit('b', receipt(5))"))
        events = watch(client, type=classes["Receipt"] | None, since=0)
        with pytest.raises(CodecError, match=r"'a' of revision .* it is a dict"):
            await anext(events)
        assert (await anext(events)).value == classes["receipt"](5)
        with pytest.raises(ConfigError, match=r"events=\[Receipt, Refund\]"):
            watch(client, type=classes["Refund"])


async def test_watch_of_key_value_names_the_other_watch(members: Members) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    with pytest.raises(ConfigError, match=r"KV\.watch"):
        watch(member.group)
