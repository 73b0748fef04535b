"""A credential that is limited to named commands and queries, and the caller of a query."""

import asyncio
from typing import Any, Final

import msgspec
import pytest

from mosaik import (
    Consistency,
    Credential,
    PermissionDenied,
    command,
    query,
)
from mosaik.coordination import watch
from mosaik.encoding.annotations import class_in, union_members
from mosaik.errors import BatchRejected, ConfigError, ImportStopped, WrongKey
from mosaik.machines import Counter, KeyValue, StateMachine
from mosaik.machines.key_value import Get, Put
from mosaik.primitives.pack import Pack, encode_pack
from mosaik.primitives.session_header import SessionHeader, SessionOp, stamp, wrap
from mosaik.protocol.clients.wire import Kind, Outcome, Request, event_request_codec
from mosaik.protocol.identity.credential import claims_codec, encode_claims
from mosaik.state_machine.protocol.calls import name_of
from mosaik.state_machine.protocol.events import EventRequest
from mosaik.testing import MachineHarness
from tests.client.credentials import settled
from tests.client.raw_links import ask, frame, is_denial, raw_link
from tests.client.shop import Shop
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members
from tests.support.probes import applier_of, counters_of, machine_host_of

WEB: Final = KEY.issue("web", role="write", allow=["place", "count", "whoami"])
OFFICE: Final = KEY.issue("office", role="write")


def call(name: str) -> bytes:
    return msgspec.msgpack.encode({"@": name})


_EVENTS: Final = event_request_codec.encode(EventRequest(since=0, wait=0))
#: For each kind of request, a payload that WEB may send, if any, and one that it may not. A new kind needs a
#: line here.
DECISIONS: Final[dict[Kind, tuple[bytes | None, bytes]]] = {
    Kind.COMMAND: (call("place"), call("refund")),
    Kind.URGENT: (call("place"), call("refund")),
    Kind.STRONG_QUERY: (call("count"), call("refunded")),
    Kind.WEAK_QUERY: (call("count"), call("refunded")),
    Kind.EVENTS: (None, _EVENTS),
    Kind.FOLLOW: (None, _EVENTS),
    Kind.LOCK_WAIT: (None, _EVENTS),
}
#: A member never runs their payloads.
INERT: Final = {Kind.CANCEL, Kind.UNKNOWN}


async def test_every_kind_of_request_is_served_only_if_the_credential_allows_it(
    members: Members,
) -> None:
    assert DECISIONS.keys() | INERT == {*Kind}
    member = await members.start(SERVING, machine=Shop)
    limited, unlimited = await raw_link(member, Shop(), WEB), await raw_link(member, Shop(), OFFICE)
    for kind, (allowed, refused) in DECISIONS.items():
        before = await settled(member)
        assert is_denial(await ask(limited, kind, refused)), kind
        assert member.group.applied == before
        served = [await ask(unlimited, kind, refused)]
        if allowed is not None:
            served.append(await ask(limited, kind, allowed))
        assert {each.outcome for each in served} <= {Outcome.RESULT, Outcome.RESULTS}, kind
    before = await settled(member)
    limited.send(frame(Request(1, Kind.CANCEL, [call("refund")])))
    assert (await ask(limited, Kind.UNKNOWN, call("refund"))).outcome is Outcome.ERROR
    assert member.group.applied == before
    assert await member.group.query(Shop.refunded()) == 2


async def test_no_session_operation_carries_another_command(members: Members) -> None:
    member = await members.start(SERVING, machine=Shop)
    link = await raw_link(member, Shop(), WEB)
    epoch = applier_of(member.group).sessions.epoch
    headers = [SessionHeader(op, 42, epoch, 1, 1) for op in SessionOp]
    headers.append(SessionHeader(SessionOp.COMMAND, 42, epoch, 1, 1, key=bytes(32)))
    before = await settled(member)
    for payload in (*(wrap(it, call("refund")) for it in headers), stamp("x") + call("place")):
        assert (await ask(link, Kind.COMMAND, payload)).outcome is Outcome.ERROR
    assert member.group.applied == before
    closing = wrap(SessionHeader(SessionOp.CLOSE, 42, epoch))
    assert not is_denial(await ask(link, Kind.COMMAND, closing))


@pytest.mark.slow
async def test_naming_a_call_of_mosaik_itself_does_not_allow_it(members: Members) -> None:
    names = {name_of(class_in(each)) for each in union_members(Shop().command_type)}
    own = names - {"place", "refund"}
    assert {"@pack", "@task:notify"} < own
    member = await members.start(SERVING, machine=Shop)
    credential = KEY.issue("web", role="write", allow=own)
    link = await raw_link(member, Shop(), credential)
    before = await settled(member)
    assert is_denial(await ask(link, Kind.COMMAND, encode_pack(Pack([call("refund")]))))
    for name in own:
        # A raw link confirms no reply, so all of them would exceed the member's window.
        link = await raw_link(member, Shop(), credential)
        assert (await ask(link, Kind.COMMAND, call(name))).outcome is Outcome.ERROR
    assert member.group.applied == before


async def test_call_with_two_names_is_not_run(members: Members) -> None:
    member = await members.start(SERVING, machine=Shop)
    link = await raw_link(member, Shop(), WEB)
    for kind, *names in (
        (Kind.COMMAND, "place", "refund"),
        (Kind.STRONG_QUERY, "count", "refunded"),
    ):
        for first, second in (names, names[::-1]):
            payload = b"\x82" + call(first)[1:] + call(second)[1:]
            assert (await ask(link, kind, payload)).outcome is Outcome.ERROR
    assert await member.group.query(Shop.refunded()) == 0


async def test_limited_credential_cannot_use_the_operator_protocol(members: Members) -> None:
    member = await members.start(SERVING, machine=Shop)
    async with member.operator(key=WEB) as operator:
        with pytest.raises(PermissionDenied, match="needs the role operator"):
            await operator.status()
    with pytest.raises(ConfigError, match="takes no allow"):
        KEY.issue("ops", role="operator", allow=["count"])


async def test_client_calls_what_is_allowed_and_stays_usable_after_a_refusal(
    members: Members,
) -> None:
    member = await members.start(SERVING, machine=Shop)
    async with member.client(Shop(), key=WEB) as web:
        await web.execute(Shop.place(), idempotency_key="a")
        with pytest.raises(PermissionDenied, match="'web' may not call 'refund'"):
            await web.execute(Shop.pay_back(), idempotency_key="a")
        with pytest.raises(BatchRejected, match="1 of 3"):
            await web.execute_many([Shop.place(), Shop.pay_back(), Shop.place()])
        rows: list[Any] = [Shop.place()] * 100
        with pytest.raises(ImportStopped, match=r"row 101 \(PermissionDenied"):
            await web.execute_each([*rows, Shop.pay_back()])
        assert counters_of(member.group).denied_insufficient == 3  # No pack was sent.
        assert await web.query(Shop.count()) == 103
        assert await member.group.query(Shop.refunded()) == 0


async def test_names_do_not_widen_the_role(members: Members) -> None:
    reader = KEY.issue("reader", role="read", allow=["place"])
    member = await members.start(SERVING, machine=Shop)
    async with member.client(Shop(), key=reader) as client:
        with pytest.raises(PermissionDenied, match="needs the role write"):
            await client.execute(Shop.place())


async def test_limited_credential_watches_only_with_allow_watch(members: Members) -> None:
    watcher = KEY.issue("watcher", role="read", allow=["count"], allow_watch=True)
    member = await members.start(SERVING, machine=Shop)
    await member.group.execute(Shop.place())
    async with member.client(Shop(), key=WEB) as client:
        with pytest.raises(PermissionDenied, match="--allow-watch"):
            await anext(watch(client, since=0))
    async with member.client(Shop(), key=watcher) as client:
        assert (await anext(watch(client, since=0))).key == "placed"
        with pytest.raises(PermissionDenied):
            await client.query(Shop.refunded())


async def test_refusal_points_out_a_name_that_the_machine_lacks(members: Members) -> None:
    key = KEY.issue("web", role="write", allow=["plaec", "pay_back", "count"])
    member = await members.start(SERVING, machine=Shop)
    async with member.client(Shop(), key=key) as client:
        with pytest.raises(PermissionDenied, match="It allows 'plaec', which is no command"):
            await client.execute(Shop.place())


@pytest.mark.parametrize(
    ("machine", "write", "read"),
    [(KeyValue, Put("a", b""), Get("a")), (Counter, Counter.Increment(1), Counter.Value())],
    ids=["KeyValue", "Counter"],
)
async def test_only_a_machine_serves_a_limited_credential(
    machine: type[StateMachine[Any, Any, Any]], write: Any, read: Any, members: Members
) -> None:
    names = [name_of(write.__class__), name_of(read.__class__)]
    key = KEY.issue("web", role="write", allow=names, allow_watch=True)
    member = await members.start(SERVING, machine=machine)
    async with member.client(machine(), key=key) as client:
        for pending in (client.execute(write), client.query(read)):
            with pytest.raises(PermissionDenied, match="which only a Machine has"):
                await pending
        assert is_denial(await ask(await raw_link(member, machine(), key), Kind.EVENTS, _EVENTS))


@pytest.mark.slow_variants
@pytest.mark.parametrize("change", [{"allow": ()}, {"allow": ("refund",)}, {"allow_watch": True}])
async def test_credential_with_changed_names_is_foreign(
    change: dict[str, Any], members: Members
) -> None:
    claims = msgspec.structs.replace(claims_codec.decode(WEB.claims), **change)
    forged = Credential(encode_claims(claims), WEB._secret, WEB._member_key)
    member = await members.start(SERVING, machine=Shop)
    async with member.operator(key=forged) as operator:
        with pytest.raises(WrongKey, match="is foreign"):
            await operator.status()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"allow": []}, "takes a list"),
        ({"allow": "place"}, "takes a list"),
        ({"allow": ["place,count"]}, "takes a list"),
        ({"allow": ["place", ""]}, "takes a list"),
        ({"allow": [Shop.place]}, "takes a list"),
        ({"allow": [f"command_{n}" for n in range(300)]}, "too long"),
        ({"allow": ["place"], "prefixes": ["a/"]}, "pass only one"),
        ({"allow_watch": True}, "leave out allow_watch"),
    ],
)
def test_issue_refuses_an_invalid_limit(options: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        KEY.issue("web", role="write", **options)


# -- the caller of a query --------------------------------------------------------------------------


@pytest.mark.slow_variants
@pytest.mark.parametrize("consistency", Consistency)
async def test_each_query_sees_its_own_caller(consistency: Consistency, members: Members) -> None:
    member = await members.start(SERVING, machine=Shop)
    async with (
        member.client(Shop(), key=WEB) as web,
        member.client(Shop(), key=OFFICE) as office,
        member.client(Shop()) as holder,
    ):
        handles: list[Any] = [web, member.group, office, holder] * 3
        names = await asyncio.gather(*(it.query(Shop.whoami(), consistency) for it in handles))
        assert names == ["web", None, "office", None] * 3


async def test_check_of_the_caller_in_a_query_refuses_other_credentials(members: Members) -> None:
    machine = Shop()
    member = await members.start(SERVING, machine=machine)
    async with (
        member.client(Shop(), key=KEY.issue("web", role="write")) as web,
        member.client(Shop(), key=OFFICE) as office,
    ):
        assert await office.query(Shop.takings()) == 0
        with pytest.raises(PermissionDenied, match="only for the office"):
            await web.query(Shop.takings())
        assert machine.query(Shop.whoami()) is None
        assert counters_of(member.group).denied_insufficient == 1


async def test_query_that_starts_another_keeps_its_caller(members: Members) -> None:
    class Nested(Shop):
        @query
        def whoami(self) -> str | None:
            inner = machine_host_of(member.group).gate.query
            names = inner(Nested.inner_caller()), machine_host_of(member.group).gate.caller
            return " ".join(map(str, names))

        @query
        def inner_caller(self) -> str | None:
            return self.context.caller

    member = await members.start(SERVING, machine=Nested)
    async with member.client(Nested(), key=WEB) as web:
        assert await web.query(Nested.whoami()) == "web web"


def test_harness_gives_a_caller_only_to_its_own_call() -> None:
    class Desk(Shop):
        callers: list[str | None] = []

        @command
        def note(self) -> None:
            self.callers.append(self.context.caller)

        @command
        def note_twice(self) -> None:
            self.note()
            self.schedule(Desk.note(), after=1, key="note")

    harness = MachineHarness(Desk)
    harness.execute(Desk.note_twice(), caller="web")
    assert harness.query(Desk.whoami(), caller="web") == "web"
    with pytest.raises(PermissionDenied):
        harness.query(Desk.takings(), caller="web")
    harness.advance(1)
    assert harness.machine.callers == ["web", None]
    assert harness.query(Desk.whoami()) is None


def test_query_outside_a_group_has_no_caller_to_trust() -> None:
    with pytest.raises(ConfigError):
        Shop().takings()
    with pytest.raises(ConfigError):
        Shop().query(Shop.takings())
