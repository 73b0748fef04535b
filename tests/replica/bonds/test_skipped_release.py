"""Members, clients and operators whose messages are those of mosaik 0.13 are turned away."""

import asyncio
import logging

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from mosaik import GroupMismatch
from mosaik._util.logging import RateLimitedLog
from mosaik.errors import LinkClosed
from mosaik.machines import Counter
from mosaik.primitives.old_release import SKIPPED_CLIENT, SKIPPED_PEER
from mosaik.protocol.operators.operations import GetStatus
from mosaik.replica.bonds import mesh
from mosaik.replica.bonds.bootstrap_guard import CLAIM_TIMEOUT
from mosaik.services.server.handlers import report_status
from tests.client.raw_links import HEADER, raw_link
from tests.protocol.identity.validator import Validator
from tests.replica.bonds.discovering import add_node, count_to_seven, has_log
from tests.support.fakes import FakeStore, fast
from tests.support.members import SERVING, STABLE, AnyGroup, Member, Members
from tests.support.probes import mesh_of, replica_of
from tests.tickets.steps import requiring
from tests.waiting import until


def imitate_0_13(group: AnyGroup) -> None:
    schemas = mesh_of(group)._schemas
    info = schemas.info
    vars(schemas)["info"] = lambda: replace(info(), records_defaults=False)


async def turned_away(group: AnyGroup) -> None:
    await until(lambda: group.bonds().refused["INCOMPATIBLE_VERSION"] > 1)


async def codes_of(group: AnyGroup) -> list[str]:
    return [problem.code for problem in (await group.inspect()).problems]


async def outwait_an_old_member(members: Members) -> tuple[Member, AnyGroup]:
    """Return an old member that has stopped, and the group of a new node that has turned it away."""
    old = await count_to_seven(members, storage=FakeStore)
    imitate_0_13(old.group)
    new = (await add_node(members, old)).join(consensus=fast(bootstrap_expect=1))
    await turned_away(new)
    await old.group.close()
    await asyncio.sleep(2 * CLAIM_TIMEOUT)
    return old, new


@pytest.mark.slow
async def test_node_that_turned_a_member_away_waits_until_that_member_is_upgraded(
    members: Members, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mesh, "_limited_log", RateLimitedLog(logging.getLogger("mosaik.groups")))
    old, new = await outwait_an_old_member(members)
    assert not has_log(new)
    assert f"{old.peer.short} {SKIPPED_PEER}" in caplog.text
    assert f"may already exist on {old.peer.short}" in caplog.text
    assert await codes_of(new) == ["incompatible_release", "not_bootstrapped"]
    await old.start()
    await new.when().online()
    assert (await new.execute(Counter.Increment(1))).result == 8


async def test_group_is_unhealthy_while_only_the_leader_connects_two_releases(
    members: Members,
) -> None:
    leader, old, new = await members.form(3, STABLE)
    imitate_0_13(old.group)  # Its bond with the leader stays, as with a leader of 0.14.
    await new.restart()
    await turned_away(new.group)
    assert (await codes_of(new.group))[0] == "incompatible_release"
    assert "member_unhealthy" in await codes_of(leader.group)
    await old.restart()
    await until(lambda: len(new.group.bonds()) == 2)
    assert "incompatible_release" not in await codes_of(new.group)


async def test_empty_nodes_bootstrap_once_the_old_one_is_upgraded(members: Members) -> None:
    members.voters = 2
    old = await add_node(members)
    imitate_0_13(old.join())
    new = (await add_node(members, old)).join()
    await turned_away(new)
    await old.group.close()
    await old.start()
    assert (await new.execute(Counter.Increment(1))).result == 1


@pytest.mark.slow
async def test_old_peer_without_the_ticket_cannot_prevent_a_bootstrap(members: Members) -> None:
    members.voters, steps = 2, requiring(Validator(b"v"))
    first = await add_node(members, ticket=b"v")
    first.join(steps=steps)
    imitate_0_13((await add_node(members, first)).join(steps=steps))
    await turned_away(first.group)
    await (await add_node(members, first, ticket=b"v")).start(steps=steps)


async def test_client_is_told_the_whole_remedy_at_its_first_request(members: Members) -> None:
    link = await raw_link(await members.start(SERVING))
    link.send(HEADER.pack(0, 0) + msgpack.encode([b"", 0, [], b"", b""]))
    with pytest.raises(LinkClosed) as raised:
        await link.receive(20)
    assert raised.value.reason == SKIPPED_CLIENT


async def test_operator_is_refused_the_status(members: Members) -> None:
    member = await members.start(SERVING)
    with pytest.raises(GroupMismatch, match="Upgrade the client"):
        await report_status(replica_of(member.group), GetStatus())
