"""What members let the holder of a credential do, including one that ignores the client library."""

import asyncio
import logging
import time
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from mosaik import (
    Consistency,
    Credential,
    GroupKey,
    Machine,
    PermissionDenied,
    command,
    query,
)
from mosaik._util.logging import RateLimitedLog
from mosaik.admin.restore import restore_store
from mosaik.client.handshake import authenticate
from mosaik.config import ClientsSection
from mosaik.encoding.codec import Codec
from mosaik.errors import (
    AdminDisabled,
    ConfigError,
    DialError,
    GroupError,
    InvalidTicket,
    Offline,
    WrongKey,
)
from mosaik.machines import Counter
from mosaik.machines.machine.declarations.schedule import CancelTimer, FireTimer
from mosaik.machines.machine.sweeps.trimming import DropStaleKeys
from mosaik.machines.machine.tasks import commands as task_commands
from mosaik.primitives import access
from mosaik.primitives.access import Access, access_codec
from mosaik.primitives.peer import SecretKey
from mosaik.primitives.session_header import SessionHeader, SessionOp, stamp, wrap
from mosaik.protocol.clients import wire
from mosaik.protocol.clients.wire import Kind, Outcome, Reply, Request
from mosaik.protocol.identity.credential import claims_codec
from mosaik.protocol.operators import operator_protocol
from mosaik.replica.sessions.session_table import CachedResult, Skipped
from mosaik.services.server import admission
from mosaik.storage.backup.checked import check_backup
from mosaik.transport import CloseReason, Link
from tests.client.credentials import OPS, OTHER, READER, WEB, revoke, settled
from tests.client.raw_links import ask, close_code, frame, is_denial, raw_link, receive
from tests.client.settings import serving_with
from tests.replica.bonds.dated_tickets import DatedValidator
from tests.services.operations.post_office import Office
from tests.support.fakes import KEY
from tests.support.members import SERVING, STABLE, Member, Members, Settings
from tests.support.probes import applier_of, machine_host_of, replica_of, requests_of
from tests.waiting import until

ADD = Counter.Increment(1)


class Audit(Machine, name="audit"):
    callers: list[str | None] = []

    @command
    def visit(self) -> int:
        self.callers.append(self.context.caller)
        return len(self.callers)

    @command
    def visit_later(self) -> None:
        self.schedule(Audit.visit(), after=0.0, key="visit")

    @query
    def visitors(self) -> list[str | None]:
        return self.callers


CODEC = Codec[Any](Audit().command_type)
VISIT = CODEC.encode(Audit.visit())


def in_session(member: Member, sequence: int, first_unanswered: int = 1) -> bytes:
    epoch = applier_of(member.group).sessions.epoch
    return wrap(SessionHeader(SessionOp.COMMAND, 42, epoch, first_unanswered, sequence), VISIT)


# -- roles and callers ------------------------------------------------------------------------------


@pytest.mark.slow
async def test_command_sees_the_name_of_its_credential_and_not_the_node_name(
    members: Members,
) -> None:
    machine = Audit()
    member = await members.start(SERVING, machine=machine)
    async with (
        member.client(Audit(), key=WEB, node_name="ops") as web,
        member.client(Audit(), key=OTHER) as other,
        member.client(Audit()) as holder,
    ):
        await web.execute_many([Audit.visit()] * 300)
        await asyncio.gather(*(each.execute(Audit.visit()) for each in [web, other, holder] * 2))
        await member.group.execute(Audit.visit())
        await web.execute(Audit.visit_later())
        await until(lambda: len(machine.callers) == 308)
        callers = await web.query(Audit.visitors())
        assert [callers.count(each) for each in ("web", "other", None)] == [302, 2, 4]
        assert "ops (web)" in (await member.group.inspect()).client_names


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Kind.COMMAND, Kind.URGENT])
async def test_reader_cannot_append_to_the_log(kind: Kind, members: Members) -> None:
    member = await members.start(SERVING, machine=Audit)
    link, before = await raw_link(member, Audit(), READER), await settled(member)
    for payload in (VISIT, in_session(member, 1), wrap(SessionHeader(SessionOp.CLOSE, 42))):
        assert is_denial(await ask(link, kind, payload))
    async with member.client(Audit(), key=READER) as client:
        assert await client.query(Audit.visitors()) == []
    assert member.group.applied == before


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Kind.COMMAND, Kind.URGENT])
@pytest.mark.parametrize("key", [WEB, OPS, KEY], ids=["write", "operator", "key"])
async def test_client_cannot_submit_an_internal_command_or_a_stamp(
    kind: Kind, key: Credential | GroupKey, members: Members
) -> None:
    change = access_codec.encode(Access(frozenset(["other"])))
    member = await members.start(SERVING, machine=Audit)
    link, before = await raw_link(member, Audit(), key), await settled(member)
    for payload in (
        CODEC.encode(FireTimer("visit")),
        CODEC.encode(CancelTimer("visit")),
        stamp("other") + VISIT,
        wrap(SessionHeader(SessionOp.ACCESS, 0, change=change)),
    ):
        assert is_denial(await ask(link, kind, payload))
    assert member.group.applied == before


@pytest.mark.slow_variants
@pytest.mark.parametrize("key", [KEY, OPS], ids=["key", "operator"])
async def test_client_cannot_submit_the_call_of_a_task_or_change_one(
    key: Credential | GroupKey, members: Members
) -> None:
    changes = (
        task_commands.AdoptTasks(1, False, {}),
        task_commands.StartTasks(1, {}),
        task_commands.FinishRun("id", 1),
        task_commands.FailRun("id", 1, "", None),
        task_commands.HandOverRun("id", 1),
        task_commands.ExtendLease(1, 1000),
        task_commands.AwaitPurge("id", 1, None),
        task_commands.EraseErrors([]),
        DropStaleKeys(),
        task_commands.CancelTasks([]),
        task_commands.RetryTasks([]),
        task_commands.ReleaseTasks(),
    )
    member = await members.start(SERVING, machine=Office)
    link, before = await raw_link(member, Office(), key), await settled(member)
    for call in (*changes, {"@": "@task:send", "text": "", "password": ""}):
        assert is_denial(await ask(link, Kind.COMMAND, msgspec.msgpack.encode(call)))
    assert member.group.applied == before


@pytest.mark.parametrize(("key", "caller"), [(WEB, "web"), (KEY, None)], ids=["write", "key"])
async def test_each_command_of_a_frame_is_authorized_and_stamped(
    key: Credential | GroupKey, caller: str | None, members: Members
) -> None:
    member = await members.start(SERVING, machine=Audit)
    link = await raw_link(member, Audit(), key)
    payloads = VISIT, stamp("other") + VISIT, VISIT, VISIT
    link.send(frame(*(Request(n, Kind.COMMAND, [each]) for n, each in enumerate(payloads))))
    replies: dict[int, Reply] = {}
    while len(replies) < len(payloads):
        replies |= {id_: it for it in await receive(link) for id_ in (it.id, *it.others)}
    assert [n for n, reply in replies.items() if is_denial(reply)] == [1]
    assert await member.group.query(Audit.visitors()) == [caller] * 3


@pytest.mark.parametrize("kind", [Kind.COMMAND, Kind.URGENT])
async def test_command_without_a_session_has_its_caller(kind: Kind, members: Members) -> None:
    member = await members.start(SERVING, machine=Audit)
    await ask(await raw_link(member, Audit(), WEB), kind, VISIT)
    assert await member.group.query(Audit.visitors()) == ["web"]


async def test_caller_cannot_read_advance_or_close_the_session_of_another(members: Members) -> None:
    member = await members.start(SERVING, machine=Audit)
    web, other = await raw_link(member, Audit(), WEB), await raw_link(member, Audit(), OTHER)
    first = await ask(web, Kind.COMMAND, in_session(member, 1))
    close = wrap(SessionHeader(SessionOp.CLOSE, 42, 0, 99))
    for payload in (in_session(member, 1), in_session(member, 2), close):
        assert (await ask(other, Kind.COMMAND, payload)).outcome is Outcome.NO_SESSION
    assert await ask(web, Kind.COMMAND, in_session(member, 1)) == first
    assert (await ask(web, Kind.COMMAND, in_session(member, 2))).outcome is Outcome.RESULT
    assert await member.group.query(Audit.visitors()) == ["web", "web"]


async def test_closing_a_session_carries_no_data_into_the_log(members: Members) -> None:
    member = await members.start(SERVING, machine=Audit)
    link, before = await raw_link(member, Audit(), WEB), await settled(member)
    reply = await ask(link, Kind.COMMAND, wrap(SessionHeader(SessionOp.CLOSE, 42), b"data"))
    assert reply.outcome is Outcome.ERROR
    assert await settled(member) == before


async def test_largest_sequence_number_does_not_break_snapshots(members: Members) -> None:
    member = await members.start(SERVING, machine=Audit)
    link, largest = await raw_link(member, Audit(), WEB), 2**64 - 1
    await ask(link, Kind.COMMAND, in_session(member, largest, largest))
    await member.group.snapshot()


async def test_idempotency_key_is_shared_only_within_one_name(members: Members) -> None:
    member = await members.start(SERVING, machine=Audit)
    results: list[int] = []
    for key in (WEB, OTHER, KEY, KEY.issue("web", role="operator")):
        async with member.client(Audit(), key=key) as client:
            results.append((await client.execute(Audit.visit(), idempotency_key="a")).result)
    assert results == [1, 2, 3, 1]


async def test_credential_with_prefixes_is_refused_by_a_machine_without_keys(
    members: Members,
) -> None:
    key = KEY.issue("web", role="write", prefixes=["a/"])
    member = await members.start(SERVING)
    async with member.client(Counter(), key=key) as client:
        for call in (client.execute(ADD), client.query(Counter.Value())):
            with pytest.raises(PermissionDenied, match="only KeyValue"):
                await call


@pytest.mark.parametrize("key", [READER, WEB], ids=["read", "write"])
async def test_reader_and_writer_cannot_administer_or_back_up(
    key: Credential, tmp_path: Path, members: Members
) -> None:
    member = await members.start(SERVING)
    async with member.operator(key=key) as operator:
        for call in (operator.status(), operator.upgrade(), operator.backup(tmp_path)):
            with pytest.raises(PermissionDenied, match="needs the role operator"):
                await call


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("key", "allow_admin"),
    [(READER, True), (WEB, True), (OPS, False), (KEY, False)],
    ids=["read", "write", "operator", "group key"],
)
async def test_purge_needs_an_operator_and_allow_admin(
    key: GroupKey | Credential, allow_admin: bool, members: Members
) -> None:
    limits = ClientsSection(allow_admin=allow_admin)
    member = await members.start(serving_with(limits))
    async with member.operator(key=key) as operator:
        before = await settled(member)
        with pytest.raises(PermissionDenied if allow_admin else AdminDisabled):
            await operator.purge()
        assert await settled(member) == before


async def test_operator_role_administers_but_cannot_revoke(
    tmp_path: Path, members: Members
) -> None:
    member = await members.start(SERVING)
    async with member.operator(key=OPS) as operator:
        await operator.reconfigure(query_timeout=3)
        await operator.backup(tmp_path)
        with pytest.raises(PermissionDenied, match="needs the group key"):
            await operator.revoke("web")


# -- the handshake ----------------------------------------------------------------------------------


async def test_credential_cannot_join_the_group(members: Members) -> None:
    member = await members.start(SERVING)
    holder = await members.add(SERVING, network={"name": "app", "bootstrap": ()})
    with pytest.raises(ConfigError, match="takes a GroupKey"):
        holder.network.groups().with_key(cast("Any", OPS))
    # The best that its holder has: the credential's secret, under the group's own id.
    forged = GroupKey(OPS._secret)
    forged.lineage = OPS.lineage
    group = holder.join(key=forged)
    assert group.id == member.group.id
    await holder.network.discovery().dial(member.addresses[0])
    await until(lambda: replica_of(member.group).bonds.refused["INVALID_PROOF"])
    assert not member.group.bonds()
    assert len((await member.group.inspect()).members) == 1


@pytest.mark.parametrize(
    "change", [{"role": "write"}, {"name": "web"}, {"prefixes": ()}, {"expires": None}], ids=str
)
async def test_credential_with_changed_claims_is_foreign(
    change: dict[str, Any], members: Members
) -> None:
    real = KEY.issue("reader", role="read", expires_in=1000, prefixes=["a/"])
    claims = msgspec.structs.replace(claims_codec.decode(real.claims), **change)
    forged = Credential(claims_codec.encode(claims), real._secret, real._member_key)
    member = await members.start(SERVING)
    async with member.operator(key=forged) as operator:
        with pytest.raises(WrongKey, match="is foreign"):
            await operator.status()


async def test_holder_of_the_same_credential_cannot_pose_as_a_member(members: Members) -> None:
    def pose(link: Link) -> None:
        signed = wire.transcript(link, secret.peer, member.network.network_id)
        proof = SecretKey.from_bytes(WEB._secret).sign(signed)
        lie = wire.answer_codec.encode(wire.Refusal(proof, wire.RefusalCause.REVOKED, "a lie"))

        def answer(frame: bytes) -> None:
            link.send(lie)

        link.on_frame = answer

    secret = SecretKey.generate()
    member = await members.start(SERVING)
    impostor = members.world.hub.bind(secret, member.network.network_id)
    await impostor.start(pose)
    async with member.operator(key=WEB, bootstrap=impostor.addresses) as operator:
        with pytest.raises(DialError, match="did not prove"):
            await operator.status()
    await impostor.close()


async def test_proof_of_a_credential_cannot_be_replayed(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    def first_transcript(*arguments: Any) -> bytes:
        seen.append(wire.transcript(*arguments))
        return seen[0]

    seen: list[bytes] = []
    monkeypatch.setattr("mosaik.client.handshake.transcript", first_transcript)
    member = await members.start(SERVING)
    async with member.operator(key=OPS) as operator:
        await operator.status()
        with pytest.raises(WrongKey):
            await operator.status()


async def test_credential_does_not_replace_a_ticket(members: Members) -> None:
    member = await members.start(SERVING, steps=lambda it: it.require_ticket(DatedValidator()))
    with pytest.raises(InvalidTicket):
        await raw_link(member, Counter(), WEB)
    async with member.operator(key=OPS) as operator:
        with pytest.raises(InvalidTicket):
            await operator.status()


async def test_member_with_a_public_key_accepts_no_credential(members: Members) -> None:
    public = GroupKey.from_validator(DatedValidator())
    credential = GroupKey(public._secret).issue("ops", role="operator")
    member = await members.start(SERVING)
    await members.join(
        SERVING,
        host=member.network,
        key=public,
        steps=lambda it: it.require_ticket(DatedValidator()),
    )
    async with member.operator(key=credential) as operator:
        with pytest.raises(WrongKey):
            await operator.status()


async def test_each_refusal_is_typed_logged_and_counted_without_a_secret(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    log = RateLimitedLog(logging.getLogger("mosaik.groups"), interval=1000)
    monkeypatch.setattr(admission, "_limited_log", log)
    caplog.set_level(logging.DEBUG, "mosaik")
    keys = {
        "expired": KEY.issue("old", role="operator", expires_in=0.001),
        "revoked": OPS,
        "insufficient": READER,
        "foreign": GroupKey.generate().issue("web", role="operator"),
    }
    member = await members.start(SERVING)
    await revoke(member, "ops")
    await until(lambda: time.time() > (claims_codec.decode(keys["expired"].claims).expires or 0))
    shown = ""
    for reason, key in keys.items():
        async with member.operator(key=key) as operator:
            with pytest.raises(WrongKey if reason == "foreign" else PermissionDenied) as raised:
                await operator.status()
        report = await member.group.inspect()
        assert getattr(raised.value, "reason", "foreign") == reason
        assert getattr(report.activity.counters, f"denied_{reason}") >= 1
        assert caplog.text.count(f"refused a client ({reason})") == 1
        shown += f"{raised.value!r} {key!r} {report} {caplog.text}"
    secrets = [text for key in keys.values() for text in (key._secret.hex(), key.reveal()[-80:-50])]
    assert not [each for each in (KEY.reveal(), *secrets) if each in shown]


# -- expiry and revocation --------------------------------------------------------------------------


async def test_connected_client_loses_access_when_its_credential_expires(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    key = KEY.issue("web", role="write", expires_in=1000)
    member = await members.start(SERVING)
    async with member.client(Counter(), key=key) as client:
        await client.execute(ADD)
        later = time.time() + 1001
        monkeypatch.setattr(time, "time", lambda: later)
        with pytest.raises(PermissionDenied, match="expired at") as raised:
            await client.query(Counter.Value(), Consistency.WEAK)
        assert raised.value.reason == "expired"


async def test_revocation_disconnects_idle_clients_and_operators_of_that_name(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    # Only the revocation itself can wake the service.
    monkeypatch.setattr("mosaik.services.server.service._CHECK_INTERVAL", 1000)
    member = await members.start(serving_with(ClientsSection(allow_admin=False)))
    async with (
        member.client(Counter(), key=OPS) as client,
        member.client(Counter(), key=WEB) as bystander,
    ):
        credentials, address = client._credentials, member.addresses[0]
        credentials = credentials._replace(secret=(secret := SecretKey.generate()))
        transport = members.world.hub.bind(secret, credentials.network)
        protocol, answers = operator_protocol.OPERATOR_PROTOCOL, operator_protocol.greeting_codec
        operator, _ = await authenticate(transport, address, credentials, protocol, answers)
        idle = await raw_link(member, Counter(), OPS)
        await revoke(member, "ops")
        assert [await close_code(idle), await close_code(operator)] == [CloseReason.NOT_ALLOWED] * 2
        await until(lambda: client.member is None)
        with pytest.raises(PermissionDenied, match="is revoked") as raised:
            await client.execute(ADD)
        assert raised.value.reason == "revoked"
        assert (await bystander.execute(ADD)).result == 1
        with pytest.raises(PermissionDenied, match="is revoked"):
            await raw_link(member, Counter(), KEY.issue("ops", role="read"))


@pytest.mark.parametrize("has_session", [False, True])
async def test_command_behind_a_revocation_in_the_log_is_not_applied(
    has_session: bool, members: Members
) -> None:
    member = await members.start(SERVING, machine=Audit)
    requests = requests_of(member.group)
    # As a member would propose it that has not applied the revocation.
    payload = stamp("web") + (in_session(member, 1) if has_session else VISIT)
    revoked = requests.change_access(Access(frozenset(["web"])))
    with pytest.raises(PermissionDenied, match="is revoked"):
        await requests.execute(None, payload)
    await revoked
    assert await member.group.query(Audit.visitors()) == []


@pytest.mark.slow
async def test_retry_of_an_applied_command_is_not_denied_after_a_revocation(
    members: Members,
) -> None:
    member = await members.start(SERVING, machine=Audit)
    running = replica_of(member.group)
    first, second = (stamp("web") + in_session(member, sequence) for sequence in (1, 2))
    applied = await running.requests.execute(None, first)
    await revoke(member, "web")
    retry = await running.requests.execute(None, first)
    assert retry.result == CachedResult(int(applied), 1)
    with pytest.raises(PermissionDenied, match="is revoked"):
        await running.requests.execute(None, second)
    assert await member.group.query(Audit.visitors()) == ["web"]

    table = running.host.applier.sessions
    header = SessionHeader(SessionOp.COMMAND, 42, table.epoch - 1, 1, 1, caller="web")
    table.start_cluster(0)  # This ends the session, so the outcome is no longer known.
    assert table.admit(header, 0, 0) is Skipped.NO_SESSION


async def test_member_that_missed_a_revocation_refuses_the_changes_of_an_operator(
    members: Members,
) -> None:
    leader, follower, stale = await members.form(3, STABLE)
    hub, addresses = members.world.hub, stale.addresses
    await stale.group.reconfigure(query_timeout=0.5)
    hub.partition([leader.peer, follower.peer], [stale.peer])
    async with leader.operator() as operator:
        await operator.revoke("ops")
    async with stale.operator(key=OPS) as revoked:
        with pytest.raises(Offline, match="without a quorum"):
            await revoked.snapshot(addresses[0])
        hub.heal()
        await machine_host_of(stale.group).revocations.until(bool)
        with pytest.raises(PermissionDenied, match="is revoked"):
            await revoked.snapshot(addresses[0])


async def test_revocation_is_refused_when_the_record_is_full(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(access, "MAX_REVOKED", 1)
    member = await members.start(SERVING)
    await revoke(member, "web")
    with pytest.raises(GroupError, match="was not revoked"):
        await revoke(member, "other")
    await revoke(member, "web")


@pytest.mark.slow
async def test_revocations_and_callers_survive_a_snapshot_a_restart_and_a_restore(
    tmp_path: Path, members: Members
) -> None:
    durable = SERVING | Settings(directory=tmp_path / "first", storage="sqlite")
    member = await members.start(durable, machine=Audit)
    async with member.operator() as operator:
        await operator.revoke("web")
        await member.group.snapshot()
        await ask(await raw_link(member, Audit(), OTHER), Kind.COMMAND, in_session(member, 1))
        await operator.revoke("other")
        backup = Path((await operator.backup(tmp_path))[0])
        new_clusters = [member.group.id]
    await member.stop()
    contents, restored = check_backup(backup), tmp_path / "restored"
    await asyncio.to_thread(
        restore_store, contents, "sqlite", data_dir=restored, new_clusters=new_clusters
    )
    for directory in (tmp_path / "first", restored):
        await member.restart(directory=directory)
        assert await member.group.query(Audit.visitors()) == ["other"]
        for key in (WEB, OTHER):
            with pytest.raises(PermissionDenied, match="is revoked"):
                await raw_link(member, Audit(), key)
