"""Witness reads in a group of three, with real files."""

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Unpack
from unittest.mock import Mock

import pytest

from mosaik import Client, ConsensusConfig
from mosaik._system.locked_files import LockedFile, LockedFiles
from mosaik.consensus.raft import read_index
from mosaik.consensus.raft.leader import has_quorum
from mosaik.errors import QueryOffline
from mosaik.machines import Counter
from mosaik.protocol.calls.witness import WitnessReader, decode_testimony
from mosaik.replica.driver import Driver
from mosaik.replica.requests.owner import Requests
from mosaik.storage.framework.store import EngineStore
from tests.planting import returns
from tests.platforms import needs_linux
from tests.replica.log.rollbacks import Server
from tests.support.members import SERVING, Member, Members, Settings
from tests.support.probes import counters_of, driver_of, port_of, replica_of
from tests.waiting import until

pytestmark = [needs_linux("record locks"), pytest.mark.slow_variants]

CONSENSUS = ConsensusConfig(
    bootstrap_expect=3, bootstrap_delay=0, heartbeat_interval=0.05, election_timeout=0.3
)
ADD, VALUE = Counter.Increment(1), Counter.Value()


class SharedInProcess:
    """Files whose readers are in the writer's process. They stay open, because a close would unlock them."""

    def __init__(self, path: Path) -> None:
        path.mkdir(parents=True)
        self.path = path
        self._files = LockedFiles(str(path), path.stat().st_uid)
        self._opened: list[LockedFile] = []
        self.publish = self._files.publish

    def open(self, name: str) -> LockedFile:
        self._opened.append(self._files.open(name))
        return self._opened[-1]


def files_of(member: Member) -> SharedInProcess:
    files = member.network._witness_files
    assert isinstance(files, SharedInProcess)
    return files


def witnessed(member: Member) -> int:
    return counters_of(member.group).queries_witnessed


def evidence_of(member: Member) -> bytes:
    return WitnessReader(files_of(member)).read(replica_of(member.group).state.log_cluster.value)


async def add_sharing(members: Members, **settings: Unpack[Settings]) -> Member:
    """Add a member that shares a new directory with its workers."""
    member = await members.add(settings)
    shared = member.directory.with_name(f"shared-{len(members)}")
    member.network._witness_files = SharedInProcess(shared)
    member.join()
    return member


async def wait_for_witnesses(members: Sequence[Member]) -> list[Member]:
    """Wait until both followers testify. Return the members with the leader first."""
    await until(lambda: sum(any(files_of(each).path.iterdir()) for each in members) == 2)
    (leader,) = [each for each in members if each.group.is_leader]
    return sorted(members, key=lambda each: each is not leader)


@pytest.fixture
async def voters(members: Members) -> AsyncIterator[list[Member]]:
    """Three members whose counter is 1, with the leader first."""
    members.defaults.update(Settings(network={}, memory_links=True, consensus=CONSENSUS))
    for _ in range(3):
        await add_sharing(members)
    await members[0].group.execute(ADD)
    yield await wait_for_witnesses(members)
    members.world.hub.heal()


def worker_of(leader: Member, *, beside: Member) -> Client[Any, Any, Any]:
    """Return a client of the leader that runs on the host of a member."""
    client = leader.client(Counter())
    client._witness_files = files_of(beside)
    return client


def cut_off(members: Members, leader: Member, patch: pytest.MonkeyPatch) -> None:
    """Separate the leader from the members. Like one that was frozen, it does not notice."""
    returns(has_quorum, True).plant(patch)
    members.world.hub.isolate(leader.peer)


async def write_under_new_leader(*members: Member) -> None:
    await until(lambda: any(each.group.is_leader for each in members))
    await next(each for each in members if each.group.is_leader).group.execute(ADD)


async def read(worker: Client[Any, Any, Any]) -> int | None:
    """Return the counter, or None if the query is not answered."""
    with suppress(QueryOffline):
        return int(await worker.query(VALUE, timeout=0.5))
    return None


async def test_worker_beside_a_follower_reads_without_a_round(
    monkeypatch: pytest.MonkeyPatch, voters: list[Member]
) -> None:
    leader, *followers = voters
    async with worker_of(leader, beside=followers[0]) as worker:
        returns(read_index.on_read, None).plant(monkeypatch)
        assert [*await asyncio.gather(worker.query(VALUE), worker.query(VALUE))] == [1, 1]
        await followers[1].group.execute(ADD)
        assert await worker.query(VALUE) == 2
        assert (await leader.group.inspect()).activity.counters.queries_witnessed == 3


@pytest.mark.slow
async def test_worker_beside_the_leader_falls_back_until_the_leadership_moves(
    voters: list[Member],
) -> None:
    first, *followers = voters
    async with worker_of(first, beside=first) as worker:
        assert await worker.query(VALUE) == 1
    assert not witnessed(first)
    await first.group.transfer_leadership(followers[0].peer)
    # A leader accepts no evidence until it has committed an entry of its term.
    await first.group.execute(ADD)
    await until(lambda: evidence_of(first))
    leader, *_ = await wait_for_witnesses(voters)
    async with worker_of(leader, beside=first) as worker:
        assert await worker.query(VALUE) == 2
    assert witnessed(leader) == 1


@pytest.mark.slow
@pytest.mark.parametrize("evidence", [b"\xc1", b"\x94\x01\x02\x03\x04", b"\x91" * 256])
async def test_invalid_evidence_falls_back_to_a_round(
    monkeypatch: pytest.MonkeyPatch, evidence: bytes, voters: list[Member]
) -> None:
    leader, *followers = voters
    returns(WitnessReader.read, evidence).plant(monkeypatch)
    async with worker_of(leader, beside=followers[0]) as worker:
        assert await read(worker) == 1
    assert not witnessed(leader)


@pytest.mark.slow
async def test_deposed_leader_answers_no_worker_whose_member_has_moved_on(
    monkeypatch: pytest.MonkeyPatch, members: Members, voters: list[Member]
) -> None:
    leader, *followers = voters
    async with worker_of(leader, beside=followers[0]) as worker:
        assert await read(worker) == 1
        cut_off(members, leader, monkeypatch)
        await write_under_new_leader(*followers)
        for _ in range(2):  # The second query has the member's next file.
            assert await read(worker) is None


@pytest.mark.slow
async def test_old_term_is_withdrawn_before_the_effects_of_a_new_one(
    monkeypatch: pytest.MonkeyPatch, voters: list[Member]
) -> None:
    leader, *followers = voters
    perform, late = Driver._perform_effects, list[Member]()

    def checked(driver: Driver, log_io: Any, effects: Any) -> None:
        (host,) = [each for each in voters if driver_of(each.group) is driver]
        core, evidence = port_of(host.group).core, evidence_of(host)
        if core and evidence and decode_testimony(evidence).term < core.view.term:
            late.append(host)
        perform(driver, log_io, effects)

    monkeypatch.setattr(Driver, "_perform_effects", checked)
    await leader.group.transfer_leadership(followers[0].peer)
    await write_under_new_leader(*followers)
    assert not late


@pytest.mark.slow
async def test_workers_of_a_member_that_has_moved_have_no_evidence(
    monkeypatch: pytest.MonkeyPatch, members: Members, voters: list[Member]
) -> None:
    leader, moving, staying = voters
    async with worker_of(leader, beside=moving) as worker:
        assert await read(worker) == 1
        await moving.stop()
        moved = await add_sharing(members, directory=moving.directory)
        cut_off(members, leader, monkeypatch)
        await write_under_new_leader(moved, staying)
        assert await read(worker) is None


@pytest.mark.slow
async def test_member_that_cannot_publish_withdraws_and_tries_again(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    voters: list[Member],
) -> None:
    leader, successor, witness = voters
    reader = WitnessReader(files_of(witness))
    cluster = replica_of(witness.group).state.log_cluster.value
    term = decode_testimony(reader.read(cluster)).term
    os.rename(files_of(witness).path, tmp_path / "away")
    await leader.group.transfer_leadership(successor.peer)
    await witness.group.execute(ADD)
    assert not reader.read(cluster)
    os.rename(tmp_path / "away", files_of(witness).path)
    await until(lambda: reader.read(cluster))
    assert decode_testimony(reader.read(cluster)).term > term
    assert caplog.text.count("workers take longer") == 1


@pytest.mark.slow
async def test_witnessed_query_waits_until_the_leader_has_applied_its_commits(
    monkeypatch: pytest.MonkeyPatch, voters: list[Member]
) -> None:
    leader, *followers = voters
    async with worker_of(leader, beside=followers[0]) as worker:
        with monkeypatch.context() as patch:
            patch.setattr(driver_of(leader.group)._pacer, "advance", Mock())
            await followers[0].group.execute(ADD)
            query = worker.query(VALUE)
            await until(lambda: witnessed(leader))
        assert await query == 2


@pytest.mark.slow
async def test_lying_client_gets_a_stale_answer_only_for_itself(
    monkeypatch: pytest.MonkeyPatch, members: Members, voters: list[Member]
) -> None:
    leader, *followers = voters
    liar, honest = [worker_of(leader, beside=followers[0]) for _ in range(2)]
    async with liar, honest:
        old = evidence_of(followers[0])
        monkeypatch.setattr(liar._dispatcher().member.witness, "read", Mock(return_value=old))
        cut_off(members, leader, monkeypatch)
        await write_under_new_leader(*followers)
        answers = await asyncio.gather(read(honest), read(liar), read(honest))
        assert [*answers] == [None, 1, None]


@pytest.mark.slow
async def test_member_whose_store_can_be_taken_over_neither_gives_nor_accepts_evidence(
    monkeypatch: pytest.MonkeyPatch, members: Members, voters: list[Member]
) -> None:
    leader, local, remote = voters
    returns(EngineStore.is_exclusive, False).plant(monkeypatch)
    await remote.stop()
    remote = await add_sharing(members, directory=remote.directory)
    await remote.group.execute(ADD)
    assert not evidence_of(remote)
    await leader.group.transfer_leadership(remote.peer)
    await local.group.execute(ADD)
    assert evidence_of(local)
    async with worker_of(remote, beside=local) as worker:
        assert await read(worker) == 3
    assert not witnessed(remote)


@pytest.mark.parametrize("kind", ["server", "sqlite", "memory"])
async def test_store_is_exclusive_unless_it_is_on_a_server(
    tmp_path: Path, kind: str, members: Members
) -> None:
    storage: Any = Server(str(tmp_path)) if kind == "server" else kind
    member = await members.start(SERVING, directory=tmp_path, storage=storage)
    assert port_of(member.group).is_store_exclusive == (kind != "server")


@pytest.mark.slow
async def test_leader_with_a_lease_does_not_judge_evidence(
    monkeypatch: pytest.MonkeyPatch, voters: list[Member]
) -> None:
    leader, follower, _ = voters
    async with worker_of(leader, beside=follower) as worker:
        returns(Requests._use_lease, leader.group.applied).plant(monkeypatch)
        assert await worker.query(VALUE) == 1
    assert not witnessed(leader)
