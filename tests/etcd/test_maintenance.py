"""The calls of probes and routine jobs."""

import logging
import re
from pathlib import Path
from typing import Any

import pytest

from mosaik import GroupKey
from mosaik.errors import VersionNotInForce
from mosaik.etcd.status import Code, status_of
from mosaik.etcd.store import member_id
from mosaik.machines.key_value import SetQuota
from tests.etcd.certificates import Authority
from tests.etcd.support import (
    DENIED,
    Failed,
    GrpcClient,
    connect,
    etcd_address,
    form_voters,
    gateway,
    with_front,
)
from tests.support.members import Member, Members
from tests.support.probes import replica_of
from tests.waiting import until


async def test_maintenance_under_tls_needs_an_operator(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, members: Members
) -> None:
    caplog.set_level(logging.INFO, "mosaik")
    authority = Authority(tmp_path)
    key = GroupKey.generate()
    member = await members.start(with_front(**authority.server_only()), key=key)
    async with connect(etcd_address(member), authority.context(None)) as client:
        calls: dict[str, dict[str, Any]] = {
            **{name: {} for name in ("UserList", "RoleList", "Defragment", "Hash", "HashKV")},
            "Alarm": {"action": "DEACTIVATE", "alarm": "NOSPACE"},
            "MoveLeader": {"targetID": member_id(member.peer)},
        }
        for method, fields in calls.items():
            await client.log_in(key.issue("app", role="write"))
            with pytest.raises(Failed, match=DENIED):
                await client.call(method, **fields)
            await client.log_in(key.issue("admin", role="operator"))
            await client.call(method, **fields)
            assert re.search(
                f"the operator 'admin' requests .*/{method}$", caplog.text, re.MULTILINE
            )
        await client.log_in(key.issue("app", role="write"))
        lease = (await client.call("LeaseGrant", TTL=600)).ID
        await client.log_in(key.issue("admin", role="operator"))
        await client.call("LeaseRevoke", ID=lease)
        assert f"the operator 'admin' requests ForceRevoke(lease={lease})" in caplog.text


async def test_empty_store_has_a_size_by_which_etcdctl_can_divide(members: Members) -> None:
    async with connect(etcd_address(await members.start(with_front()))) as client:
        status = await client.call("Status")
    assert status.dbSizeInUse * 100 // status.dbSize == 100


@pytest.mark.slow
async def test_move_leader_needs_allow_admin_even_on_loopback(members: Members) -> None:
    member = await members.start(with_front(allow_admin=False))
    async with connect(etcd_address(member)) as client:
        with pytest.raises(Failed, match=r"^7 .*allow_admin"):
            await client.call("MoveLeader", targetID=(await client.call("Status")).leader)


@pytest.mark.slow
async def test_move_leader_is_served_by_the_leader_for_a_voter(members: Members) -> None:
    await form_voters(members, 2, with_front())
    state = replica_of(members[0].group).state
    old, new = sorted(members, key=lambda it: it.peer != state.leader.value)
    peer = new.peer
    async with connect(etcd_address(old)) as leader, connect(etcd_address(new)) as follower:
        with pytest.raises(Failed, match=r"^9 etcdserver: not leader"):
            await follower.call("MoveLeader", targetID=member_id(peer))
        with pytest.raises(Failed, match=r"^9 etcdserver: bad leader transferee"):
            await leader.call("MoveLeader", targetID=1)
        await leader.call("MoveLeader", targetID=member_id(peer))
        await until(lambda: state.leader.value == peer)


@pytest.mark.slow
async def test_hash_depends_only_on_the_items_at_its_revision(members: Members) -> None:
    hashes = list[int]()
    for value in (b"1", b"1", b"2"):
        member = await members.start(with_front(), key=GroupKey.generate())
        async with connect(etcd_address(member)) as client:
            await client.call("Put", key=b"\xff", value=value)
            first = await client.call("HashKV")
            hashes.append(first.hash)
            assert (first.header.revision, first.compact_revision) == (2, -1)
            await client.call("Put", key=b"\0")
            assert (await client.call("HashKV", revision=2)).hash == first.hash
            await client.call("Compact", revision=3)
            second = await client.call("HashKV")
            assert second.hash != first.hash
            assert second.compact_revision == 3
            for revision, text in ((2, "compacted"), (4, "future")):
                with pytest.raises(Failed, match=text):
                    await client.call("HashKV", revision=revision)
        await member.stop()
    assert hashes[0] == hashes[1] != hashes[2]


@pytest.mark.slow
async def test_alarm_that_still_holds_is_not_disarmed(member: Member, client: GrpcClient) -> None:
    await client.call("Put", key=b"a", value=bytes(1000))
    await member.group.execute(SetQuota(100))
    with pytest.raises(Failed, match=r"^9 .*delete keys"):
        await client.call("Alarm", action="DEACTIVATE", alarm="NOSPACE")
    assert (await client.call("Alarm")).alarms


@pytest.mark.slow
async def test_unsupported_call_names_its_command(member: Member, client: GrpcClient) -> None:
    for method, route, command in (
        ("Auth/UserAdd", "auth/user/add", "mosaik key issue"),
        ("Maintenance/Snapshot", "maintenance/snapshot", "mosaik backup"),
    ):
        with pytest.raises(Failed, match=f"^12 .*`{command}`"):
            await client.open(f"/etcdserverpb.{method}").receive()
        async with gateway(etcd_address(member)) as http:
            assert command in (await http.post(f"/v3/{route}")).text


def test_command_that_needs_an_upgrade_is_not_reported_as_a_timeout() -> None:
    status = status_of(VersionNotInForce("upgrade"))
    assert (status.code, status.text) == (Code.FAILED_PRECONDITION, "mosaik: upgrade")
