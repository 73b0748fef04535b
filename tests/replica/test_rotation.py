"""Rotating the group key among members, one of which may belong to a thief of the old key."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from mosaik import Client, GroupKey
from mosaik.errors import ConfigError, GroupError, StorageUnavailable
from mosaik.machines import Counter
from mosaik.replica.bonds.wire import KeyProofs
from mosaik.services.status.build import proven_key
from mosaik.transport.multiplex import Substream
from tests.groups.counters import CounterGroup, voters
from tests.support.fakes import KEY, FakeNode, FakeStore, World, fast
from tests.support.probes import mesh_of, replica_of
from tests.waiting import until

BOTH = KEY.successor()
NEW = BOTH.keys[0]


class Member:
    """A node with a data directory, and a store that outlives its group."""

    group: CounterGroup

    def __init__(self, node: FakeNode, directory: Path) -> None:
        self.node, self.peer, self.store = node, node.peer, FakeStore()
        node.data_dir = directory / node.peer.short
        self._config = fast(bootstrap_expect=3, max_missed_heartbeats=200, forward_timeout=20)

    def join(self, key: GroupKey) -> None:
        builder = self.node.groups.with_key(key).with_consensus_config(self._config)
        self.group = builder.with_state_machine(Counter()).with_log_storage(self.store).join()

    @property
    def accepted(self) -> tuple[GroupKey, ...]:
        return self.group.config.keys.accepted

    async def refuses_old_key(self, other: Member) -> None:
        before = self.group.bonds().refused["INVALID_PROOF"]
        await until(lambda: self.group.bonds().refused["INVALID_PROOF"] > before)
        assert not self.group.bonds().contains_peer(other.peer)


class Site:
    """The members of one test."""

    def __init__(self, world: World, directory: Path) -> None:
        self._world, self._directory = world, directory
        self.members: list[Member] = []

    async def start(self, key: GroupKey) -> Member:
        self.members.append(member := Member(await self._world.node(), self._directory))
        member.join(key)
        return member

    async def trio(self, *keys: GroupKey) -> list[Member]:
        members = [await self.start(key) for key in keys]
        await until(lambda: all(len(each.group.bonds()) == 2 for each in members))
        await asyncio.gather(*(each.group.when().online() for each in members))
        return members

    async def give(self, key: GroupKey, *members: Member) -> None:
        """Replace the key of these members, and wait until every bond shows the newest common key."""
        for member in members:
            await member.group.replace_key(key)

        def is_proven(one: Member, other: Member) -> bool:
            common = next(each for each in one.accepted if each in other.accepted)
            return proven_key(replica_of(one.group), other.peer) == common

        await until(lambda: all(is_proven(a, b) for a in self.members for b in self.members))


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    world = World()
    site = Site(world, tmp_path)
    yield site
    for member in site.members:
        member.node.crash()
    await world.close()


async def add(member: Member, key: str) -> int:
    return (await member.group.execute(Counter.Increment(1), idempotency_key=key)).result


async def test_rotation_keeps_bonds_and_state_and_never_sends_the_new_key(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    frames: list[bytes] = []
    send = Substream.send

    def record(link: Substream, frame: bytes) -> None:
        frames.append(bytes(frame))
        send(link, frame)

    monkeypatch.setattr(Substream, "send", record)
    members = await site.trio(KEY, KEY, KEY)
    bonds = [bond for each in members for bond in each.group.bonds()]
    for count, member in enumerate(members, 1):
        await site.give(BOTH, member)
        assert await add(member, f"command {count}") == count
    assert await members[0].group.finish_key_rotation() == []
    await until(lambda: all(each.accepted == (NEW,) for each in members))
    assert not any(bond.is_terminated for bond in bonds)

    newcomer = await site.start(NEW)
    await newcomer.group.when().online()
    assert newcomer.group.id == members[0].group.id
    assert await add(newcomer, "command 2") == 2
    secret = NEW.reveal().partition(".")[0]
    assert frames
    assert not any(secret in frame.hex() or secret.encode() in frame for frame in frames)


@pytest.mark.slow
async def test_finish_removes_a_leader_without_the_new_key_and_keeps_it_out(site: Site) -> None:
    members = await site.trio(KEY, KEY, KEY)
    await add(members[0], "before")
    thief, one, two = sorted(members, key=lambda each: not each.group.is_leader)
    await site.give(BOTH, one, two)
    keys = {each.peer: each.key for each in (await one.group.inspect()).members}
    assert keys[thief.peer.hex()] == KEY.fingerprint.hex()
    assert keys[two.peer.hex()] == NEW.fingerprint.hex()

    assert await one.group.finish_key_rotation() == [thief.peer]
    assert await add(two, "after") == 2
    assert set(voters(two.group)) == {one.peer, two.peer}
    await asyncio.gather(one.refuses_old_key(thief), two.refuses_old_key(thief))

    await thief.group.replace_key(NEW)  # It was an honest member after all.
    await until(lambda: thief.peer in voters(one.group))


async def test_finish_is_refused_unless_the_new_key_has_a_quorum(site: Site) -> None:
    one, two, _ = await site.trio(BOTH, KEY, KEY)
    with pytest.raises(GroupError, match=rf"would lose the quorum: 2 of 3 .*{two.peer.short}"):
        await one.group.finish_key_rotation()
    with pytest.raises(GroupError, match="has no new key"):
        await two.group.finish_key_rotation()
    assert one.accepted == (NEW, KEY)


@pytest.mark.parametrize("honest_key", [KEY, BOTH], ids=["before", "during"])
async def test_old_key_cannot_retire_any_key(site: Site, honest_key: GroupKey) -> None:
    thief, one, two = await site.trio(KEY.successor(), honest_key, honest_key)
    with pytest.raises(GroupError, match="would lose the quorum"):
        await thief.group.finish_key_rotation()
    mesh = mesh_of(thief.group)
    for bond, (link, _) in mesh.keys._bonds.items():
        bond.send(KeyProofs(mesh._handshake.proof(link, by_initiator=link.initiator), floor=1))
    await thief.group.inspect()  # The replies follow the handling of that message.
    assert len(thief.group.bonds()) == 2
    for member in (one, two):
        assert (member.accepted, member.group.config.keys.floor) == (honest_key.keys, 0)


async def test_retired_key_stays_retired_after_a_restart(site: Site) -> None:
    one, two, thief = await site.trio(BOTH, BOTH, KEY)
    await one.group.finish_key_rotation()
    await until(lambda: two.accepted == (NEW,))
    with pytest.raises(ConfigError, match="was retired"):
        await two.group.replace_key(KEY)
    await asyncio.gather(one.group.close(), two.group.close())

    with pytest.raises(ConfigError, match="was retired"):
        two.join(KEY)
    two.join(BOTH)  # Only the thief is there to tell it anything.
    assert two.accepted == (NEW,)
    await two.refuses_old_key(thief)


@pytest.mark.slow
async def test_member_that_missed_the_finish_learns_it_from_a_peer(site: Site) -> None:
    one, two, absent = await site.trio(BOTH, BOTH, BOTH)
    await absent.group.close()
    await until(lambda: not one.group.bonds().contains_peer(absent.peer))
    assert await one.group.finish_key_rotation() == [absent.peer]
    for member in (one, two):
        await member.group.close()
        member.join(NEW)
    absent.join(BOTH)
    await until(lambda: absent.accepted == (NEW,))


async def test_interrupted_finish_can_be_repeated(site: Site) -> None:
    one, _, thief = await site.trio(BOTH, BOTH, KEY)
    assert one.node.data_dir is not None
    one.node.data_dir.mkdir(exist_ok=True)
    obstacle = one.node.data_dir / "retired-keys"
    obstacle.touch()
    with pytest.raises(StorageUnavailable, match="writable data directory"):
        await one.group.finish_key_rotation()
    obstacle.unlink()
    assert await one.group.finish_key_rotation() == [thief.peer]
    assert obstacle.is_dir()


async def test_rotation_can_be_undone_and_begun_again(site: Site) -> None:
    members = await site.trio(BOTH, BOTH, KEY)
    one, two, _ = members
    await site.give(KEY, two)
    with pytest.raises(GroupError, match="would lose the quorum"):
        await one.group.finish_key_rotation()
    await site.give(KEY, one)
    assert await add(one, "undone") == 1
    await site.give(KEY.successor(), *members)
    assert await two.group.finish_key_rotation() == []


async def test_unrelated_key_is_refused_with_the_remedy(site: Site) -> None:
    member = await site.start(KEY)
    with pytest.raises(ConfigError, match=r"unrelated .* `mosaik key rotate begin`"):
        await member.group.replace_key(GroupKey.generate().successor())
    assert member.accepted == (KEY,)


async def test_client_with_a_new_credential_finds_the_member_that_has_the_key(site: Site) -> None:
    members = await site.trio(KEY, KEY, BOTH)
    world = members[0].node.world
    async with Client(
        world.network,
        bootstrap=[each.node.transport.addresses[0] for each in members],
        key=BOTH.issue("web", role="write"),
        machine=Counter(),
        transport=world.hub.bind,
    ) as client:
        assert (await client.execute(Counter.Increment(1))).result == 1
