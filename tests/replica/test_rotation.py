"""Rotating the group key among members, one of which may belong to a thief of the old key."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from mosaik import GroupKey
from mosaik.errors import ConfigError, GroupError, StorageUnavailable
from mosaik.machines import Counter
from mosaik.replica.bonds.wire import KeyProofs
from mosaik.services.status.build import proven_key
from mosaik.transport.multiplex import Substream
from tests.groups.counters import voters
from tests.support.fakes import KEY, FakeStore, fast
from tests.support.members import Member, Members, Settings
from tests.support.probes import mesh_of, replica_of
from tests.waiting import until

BOTH = KEY.successor()
NEW = BOTH.keys[0]


@pytest.fixture
async def members(members: Members) -> AsyncIterator[Members]:
    config = fast(bootstrap_expect=3, max_missed_heartbeats=200, forward_timeout=20)
    members.defaults.update(Settings(storage=FakeStore, consensus=config))
    yield members
    for member in members:
        member.node.crash()


async def form_with_keys(members: Members, *keys: GroupKey) -> list[Member]:
    """Return members that are online and all bonded, in the order of their keys."""
    for key in keys:
        await members.join(key=key)
    await until(lambda: all(len(group.bonds()) == 2 for group in members.groups))
    await asyncio.gather(*(group.when().online() for group in members.groups))
    return members


def accepted_by(member: Member) -> tuple[GroupKey, ...]:
    return member.group.config.keys.accepted


async def refuses_old_key(member: Member, other: Member) -> None:
    before = member.group.bonds().refused["INVALID_PROOF"]
    await until(lambda: member.group.bonds().refused["INVALID_PROOF"] > before)
    assert not member.group.bonds().contains_peer(other.peer)


async def give(members: Members, key: GroupKey, *receivers: Member) -> None:
    """Replace the key of the receivers, and wait until every bond shows the newest common key."""
    for member in receivers:
        await member.group.replace_key(key)

    def is_proven(one: Member, other: Member) -> bool:
        common = next(each for each in accepted_by(one) if each in accepted_by(other))
        return proven_key(replica_of(one.group), other.peer) == common

    await until(lambda: all(is_proven(a, b) for a in members for b in members))


async def add(member: Member, key: str) -> int:
    return int((await member.group.execute(Counter.Increment(1), idempotency_key=key)).result)


@pytest.mark.slow
async def test_rotation_keeps_bonds_and_state_and_never_sends_the_new_key(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    frames: list[bytes] = []
    send = Substream.send

    def record(link: Substream, frame: bytes) -> None:
        frames.append(bytes(frame))
        send(link, frame)

    monkeypatch.setattr(Substream, "send", record)
    await form_with_keys(members, KEY, KEY, KEY)
    bonds = [bond for each in members for bond in each.group.bonds()]
    for count, member in enumerate(members, 1):
        await give(members, BOTH, member)
        assert await add(member, f"command {count}") == count
    assert await members[0].group.finish_key_rotation() == []
    await until(lambda: all(accepted_by(each) == (NEW,) for each in members))
    assert not any(bond.is_terminated for bond in bonds)

    newcomer = await members.start(key=NEW)
    assert newcomer.group.id == members[0].group.id
    assert await add(newcomer, "command 2") == 2
    secret = NEW.reveal().partition(".")[0]
    assert frames
    assert not any(secret in frame.hex() or secret.encode() in frame for frame in frames)


@pytest.mark.slow
async def test_finish_removes_a_leader_without_the_new_key_and_keeps_it_out(
    members: Members,
) -> None:
    await form_with_keys(members, KEY, KEY, KEY)
    await add(members[0], "before")
    thief, one, two = sorted(members, key=lambda each: not each.group.is_leader)
    await give(members, BOTH, one, two)
    keys = {each.peer: each.key for each in (await one.group.inspect()).members}
    assert keys[thief.peer.hex()] == KEY.fingerprint.hex()
    assert keys[two.peer.hex()] == NEW.fingerprint.hex()

    assert await one.group.finish_key_rotation() == [thief.peer]
    assert await add(two, "after") == 2
    assert set(voters(two.group)) == {one.peer, two.peer}
    await asyncio.gather(refuses_old_key(one, thief), refuses_old_key(two, thief))

    await thief.group.replace_key(NEW)  # It was an honest member after all.
    await until(lambda: thief.peer in voters(one.group))


@pytest.mark.slow
async def test_finish_is_refused_unless_the_new_key_has_a_quorum(members: Members) -> None:
    one, two, _ = await form_with_keys(members, BOTH, KEY, KEY)
    with pytest.raises(GroupError, match=rf"would lose the quorum: 2 of 3 .*{two.peer.short}"):
        await one.group.finish_key_rotation()
    with pytest.raises(GroupError, match="has no new key"):
        await two.group.finish_key_rotation()
    assert accepted_by(one) == (NEW, KEY)


@pytest.mark.slow
@pytest.mark.parametrize("honest_key", [KEY, BOTH], ids=["before", "during"])
async def test_old_key_cannot_retire_any_key(members: Members, honest_key: GroupKey) -> None:
    thief, one, two = await form_with_keys(members, KEY.successor(), honest_key, honest_key)
    with pytest.raises(GroupError, match="would lose the quorum"):
        await thief.group.finish_key_rotation()
    mesh = mesh_of(thief.group)
    for bond, (link, _) in mesh.keys._bonds.items():
        bond.send(KeyProofs(mesh._handshake.proof(link, by_initiator=link.initiator), floor=1))
    await thief.group.inspect()  # The replies follow the handling of that message.
    assert len(thief.group.bonds()) == 2
    for member in (one, two):
        assert (accepted_by(member), member.group.config.keys.floor) == (honest_key.keys, 0)


@pytest.mark.slow
async def test_retired_key_stays_retired_after_a_restart(members: Members) -> None:
    one, two, thief = await form_with_keys(members, BOTH, BOTH, KEY)
    await one.group.finish_key_rotation()
    await until(lambda: accepted_by(two) == (NEW,))
    with pytest.raises(ConfigError, match="was retired"):
        await two.group.replace_key(KEY)
    await asyncio.gather(one.stop(), two.stop())

    with pytest.raises(ConfigError, match="was retired"):
        two.join(key=KEY)
    two.join(key=BOTH)  # Only the thief is there to tell it anything.
    assert accepted_by(two) == (NEW,)
    await refuses_old_key(two, thief)


@pytest.mark.slow
async def test_member_that_missed_the_finish_learns_it_from_a_peer(members: Members) -> None:
    one, two, absent = await form_with_keys(members, BOTH, BOTH, BOTH)
    await absent.stop()
    await until(lambda: not one.group.bonds().contains_peer(absent.peer))
    assert await one.group.finish_key_rotation() == [absent.peer]
    for member in (one, two):
        await member.stop()
        member.join(key=NEW)
    absent.join(key=BOTH)
    await until(lambda: accepted_by(absent) == (NEW,))


async def test_interrupted_finish_can_be_repeated(members: Members) -> None:
    one, _, thief = await form_with_keys(members, BOTH, BOTH, KEY)
    assert one.node.data_dir is not None
    obstacle = one.node.data_dir / "retired-keys"
    obstacle.touch()
    with pytest.raises(StorageUnavailable, match="writable data directory"):
        await one.group.finish_key_rotation()
    obstacle.unlink()
    assert await one.group.finish_key_rotation() == [thief.peer]
    assert obstacle.is_dir()


async def test_rotation_can_be_undone_and_begun_again(members: Members) -> None:
    await form_with_keys(members, BOTH, BOTH, KEY)
    one, two, _ = members
    await give(members, KEY, two)
    with pytest.raises(GroupError, match="would lose the quorum"):
        await one.group.finish_key_rotation()
    await give(members, KEY, one)
    assert await add(one, "undone") == 1
    await give(members, KEY.successor(), *members)
    assert await two.group.finish_key_rotation() == []


async def test_unrelated_key_is_refused_with_the_remedy(members: Members) -> None:
    member = await members.join(key=KEY)
    with pytest.raises(ConfigError, match=r"unrelated .* `mosaik key rotate begin`"):
        await member.group.replace_key(GroupKey.generate().successor())
    assert accepted_by(member) == (KEY,)


@pytest.mark.slow
async def test_client_with_a_new_credential_finds_the_member_that_has_the_key(
    members: Members,
) -> None:
    await form_with_keys(members, KEY, KEY, BOTH)
    addresses = [each.addresses[0] for each in members]
    credential = BOTH.issue("web", role="write")
    async with members[0].client(Counter(), bootstrap=addresses, key=credential) as client:
        assert (await client.execute(Counter.Increment(1))).result == 1
