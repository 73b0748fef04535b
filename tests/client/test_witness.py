"""Witness reads in a group of three, with real files. Each safety test also runs with its planted bugs."""

import asyncio
import os
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from mosaik import Client, ConsensusConfig, Group, Network
from mosaik._system.locked_files import LockedFile, LockedFiles
from mosaik.consensus.raft import leader, read_index
from mosaik.errors import QueryOffline
from mosaik.machines import Counter
from mosaik.replica.driver import Driver
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.requests.owner import Requests
from mosaik.replica.witness import WitnessPublisher, WitnessReader, decode_testimony
from mosaik.storage.framework.store import EngineStore
from mosaik.transport import MemoryHub
from tests.client.member import ALONE, KEY
from tests.planting import Bug, Patches, bug, edits, returns, wraps
from tests.platforms import needs_linux
from tests.replica.log.rollbacks import Server
from tests.support.probes import port_of, replica_of
from tests.waiting import until

pytestmark = [needs_linux("record locks"), pytest.mark.slow_variants]

CONSENSUS = ConsensusConfig(
    bootstrap_expect=3, bootstrap_delay=0, heartbeat_interval=0.05, election_timeout=0.3
)
ADD, VALUE = Counter.Increment(1), Counter.Value()
NO_BUG = bug("no bug")


def with_bugs(*bugs: Bug) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("planted", [NO_BUG, *bugs], ids=lambda each: each.name)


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


class Host:
    """A member, and the directory that it shares with its workers."""

    def __init__(self, hub: MemoryHub, root: Path, bootstrap: Sequence[str], data: Path) -> None:
        self.data = data
        self.files = SharedInProcess(root / "shared")
        self.network = Network("app", transport=hub.bind, bootstrap=bootstrap, data_dir=data)
        self.network._witness_files = self.files
        self.group: Group[Any, Any, Any]

    async def start(self) -> None:
        await self.network.start()
        builder = self.network.groups().with_key(KEY).with_consensus_config(CONSENSUS)
        self.group = builder.with_state_machine(Counter()).with_log_storage("sqlite").join()

    @property
    def running(self) -> RunningGroup:
        return replica_of(self.group)

    @property
    def witnessed(self) -> int:
        return self.running.activity.counters.queries_witnessed

    def evidence(self) -> bytes:
        return WitnessReader(self.files).read(self.running.state.log_cluster.value)


class Hosts:
    def __init__(self, root: Path, stack: AsyncExitStack) -> None:
        self.hub, self.all = MemoryHub(), list[Host]()
        self._root, self._stack = root, stack
        self.leader: Host
        self.followers: list[Host]

    async def add(self, data: Path | None = None) -> Host:
        root = self._root / str(len(self.all))
        host = Host(self.hub, root, [*self.hub.listening], data or root / "data")
        self._stack.push_async_callback(host.network.close)
        await host.start()
        self.all.append(host)
        return host

    async def settle(self) -> None:
        await until(lambda: sum(any(host.files.path.iterdir()) for host in self.all) == 2)
        (self.leader,) = [host for host in self.all if host.group.is_leader]
        self.followers = [host for host in self.all if host is not self.leader]

    async def worker(self, beside: Host) -> Client[Any, Any, Any]:
        """Return a client on a host, which is connected to the leader."""
        addresses = self.leader.network.addresses
        client = Client(
            "app", bootstrap=addresses, key=KEY, machine=Counter(), transport=self.hub.bind
        )
        client._witness_files = beside.files
        return await self._stack.enter_async_context(client)

    def cut_off_leader(self, patch: pytest.MonkeyPatch) -> None:
        """Separate the leader from the members. Like one that was frozen, it does not notice."""
        returns(leader.has_quorum, True).plant(patch)
        self.hub.isolate(self.leader.network.peer)


@asynccontextmanager
async def three_hosts(root: Path) -> AsyncGenerator[Hosts]:
    async with AsyncExitStack() as stack:
        hosts = Hosts(root, stack)
        for _ in range(3):
            await hosts.add()
        await hosts.all[0].group.execute(ADD)
        await hosts.settle()
        try:
            yield hosts
        finally:
            hosts.hub.heal()


async def write_under_new_leader(*members: Host) -> None:
    await until(lambda: any(host.group.is_leader for host in members))
    await next(host for host in members if host.group.is_leader).group.execute(ADD)


async def read(worker: Client[Any, Any, Any]) -> int | None:
    """Return the counter, or None if the query is not answered."""
    with suppress(QueryOffline):
        return int(await worker.query(VALUE, timeout=0.5))
    return None


async def test_worker_beside_a_follower_reads_without_a_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with three_hosts(tmp_path) as hosts:
        worker = await hosts.worker(hosts.followers[0])
        returns(read_index.on_read, None).plant(monkeypatch)
        assert [*await asyncio.gather(worker.query(VALUE), worker.query(VALUE))] == [1, 1]
        await hosts.followers[1].group.execute(ADD)
        assert await worker.query(VALUE) == 2
        assert (await hosts.leader.group.inspect()).activity.counters.queries_witnessed == 3


async def test_worker_beside_the_leader_falls_back_until_the_leadership_moves(
    tmp_path: Path,
) -> None:
    async with three_hosts(tmp_path) as hosts:
        first = hosts.leader
        worker = await hosts.worker(first)
        assert await worker.query(VALUE) == 1
        assert not first.witnessed
        await first.group.transfer_leadership(hosts.followers[0].network.peer)
        # A leader accepts no evidence until it has committed an entry of its term.
        await first.group.execute(ADD)
        await until(first.evidence)
        await hosts.settle()
        assert await (await hosts.worker(first)).query(VALUE) == 2
        assert hosts.leader.witnessed == 1


@pytest.mark.parametrize("evidence", [b"\xc1", b"\x94\x01\x02\x03\x04", b"\x91" * 256])
async def test_invalid_evidence_falls_back_to_a_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, evidence: bytes
) -> None:
    async with three_hosts(tmp_path) as hosts:
        returns(WitnessReader.read, evidence).plant(monkeypatch)
        assert await read(await hosts.worker(hosts.followers[0])) == 1
        assert not hosts.leader.witnessed


def _cached(original: Callable[[WitnessReader, bytes], bytes]) -> Any:
    kept: dict[WitnessReader, bytes] = {}

    def read_once(reader: WitnessReader, cluster_id: bytes) -> bytes:
        kept[reader] = kept.get(reader) or original(reader, cluster_id)
        return kept[reader]

    return read_once


@with_bugs(
    bug("the worker keeps its evidence", wraps(WitnessReader.read, _cached)),
    bug("the worker ignores the lock", returns(LockedFile.is_locked, True)),
    bug("the old file stays locked", edits(WitnessPublisher.follow, "    withdraw()", "    pass")),
)
async def test_deposed_leader_answers_no_worker_whose_member_has_moved_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, planted: Bug
) -> None:
    async with three_hosts(tmp_path) as hosts:
        worker = await hosts.worker(hosts.followers[0])
        planted.plant(monkeypatch)
        assert await read(worker) == 1
        hosts.cut_off_leader(monkeypatch)
        await write_under_new_leader(*hosts.followers)
        for _ in range(2):  # The second query has the member's next file.
            assert await read(worker) == (None if planted is NO_BUG else 1)


def _publish_after_effects(patch: pytest.MonkeyPatch) -> None:
    early = "if self.witness is not None and"
    edits(Driver._step_core, early, f"self._perform_effects(log_io, effects)\n    {early}").plant(
        patch
    )
    perform, done = Driver._perform_effects, list[object]()

    def perform_once(driver: Driver, log_io: Any, effects: Any) -> None:
        if not done or done.pop() is not effects:
            done.append(effects)
            perform(driver, log_io, effects)

    patch.setattr(Driver, "_perform_effects", perform_once)


@with_bugs(bug("it is withdrawn after them", Patches(_publish_after_effects)))
async def test_old_term_is_withdrawn_before_the_effects_of_a_new_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, planted: Bug
) -> None:
    async with three_hosts(tmp_path) as hosts:
        perform, late = Driver._perform_effects, list[Host]()

        def checked(driver: Driver, log_io: Any, effects: Any) -> None:
            (host,) = [each for each in hosts.all if each.running._driver is driver]
            core, evidence = host.running.port.core, host.evidence()
            if core and evidence and decode_testimony(evidence).term < core.view.term:
                late.append(host)
            perform(driver, log_io, effects)

        monkeypatch.setattr(Driver, "_perform_effects", checked)
        planted.plant(monkeypatch)
        await hosts.leader.group.transfer_leadership(hosts.followers[0].network.peer)
        await write_under_new_leader(*hosts.followers)
        assert bool(late) == (planted is not NO_BUG)


@pytest.mark.slow
@with_bugs(
    bug("a closed store testifies", edits(Driver.detach, "self.witness.follow(None)", "pass"))
)
async def test_workers_of_a_member_that_has_moved_have_no_evidence(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, planted: Bug
) -> None:
    async with three_hosts(tmp_path) as hosts:
        moving, staying = hosts.followers
        worker = await hosts.worker(moving)
        planted.plant(monkeypatch)
        assert await read(worker) == 1
        await moving.network.close()
        moved = await hosts.add(moving.data)
        hosts.cut_off_leader(monkeypatch)
        await write_under_new_leader(moved, staying)
        assert await read(worker) == (None if planted is NO_BUG else 1)


async def test_member_that_cannot_publish_withdraws_and_tries_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with three_hosts(tmp_path) as hosts:
        successor, witness = hosts.followers
        reader, cluster = WitnessReader(witness.files), witness.running.state.log_cluster.value
        term = decode_testimony(reader.read(cluster)).term
        os.rename(witness.files.path, tmp_path / "away")
        await hosts.leader.group.transfer_leadership(successor.network.peer)
        await witness.group.execute(ADD)
        assert not reader.read(cluster)
        os.rename(tmp_path / "away", witness.files.path)
        await until(lambda: reader.read(cluster))
        assert decode_testimony(reader.read(cluster)).term > term
        assert caplog.text.count("workers take longer") == 1


@with_bugs(
    bug("any state will do", edits(read_index.witnessed_index, "core.commit_index if", "1 if"))
)
async def test_witnessed_query_waits_until_the_leader_has_applied_its_commits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, planted: Bug
) -> None:
    async with three_hosts(tmp_path) as hosts:
        worker = await hosts.worker(hosts.followers[0])
        planted.plant(monkeypatch)
        with monkeypatch.context() as patch:
            patch.setattr(hosts.leader.running._driver._pacer, "advance", Mock())
            await hosts.followers[0].group.execute(ADD)
            query = worker.query(VALUE)
            await until(lambda: hosts.leader.witnessed)
        assert await query == (2 if planted is NO_BUG else 1)


@pytest.mark.slow
async def test_lying_client_gets_a_stale_answer_only_for_itself(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with three_hosts(tmp_path) as hosts:
        liar, honest = [await hosts.worker(hosts.followers[0]) for _ in range(2)]
        old = hosts.followers[0].evidence()
        monkeypatch.setattr(liar._dispatcher().witness, "read", Mock(return_value=old))
        hosts.cut_off_leader(monkeypatch)
        await write_under_new_leader(*hosts.followers)
        answers = await asyncio.gather(read(honest), read(liar), read(honest))
        assert [*answers] == [None, 1, None]


@with_bugs(
    bug("it testifies", edits(RunningGroup._allow_witnesses, " if is_exclusive else None", "")),
    bug("it accepts", edits(Requests.known_index, " and port.is_store_exclusive", "")),
)
async def test_member_whose_store_can_be_taken_over_neither_gives_nor_accepts_evidence(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, planted: Bug
) -> None:
    async with three_hosts(tmp_path) as hosts:
        planted.plant(monkeypatch)
        returns(EngineStore.is_exclusive, False).plant(monkeypatch)
        local, remote = hosts.followers
        await remote.network.close()
        remote = await hosts.add(remote.data)
        await remote.group.execute(ADD)
        gives = bool(remote.evidence())
        await hosts.leader.group.transfer_leadership(remote.network.peer)
        await local.group.execute(ADD)
        hosts.leader = remote
        assert local.evidence()
        assert await read(await hosts.worker(local)) == 3
        assert (gives or remote.witnessed > 0) == (planted is not NO_BUG)


@pytest.mark.parametrize("kind", ["server", "sqlite", "memory"])
async def test_store_is_exclusive_unless_it_is_on_a_server(tmp_path: Path, kind: str) -> None:
    storage: Any = Server(str(tmp_path)) if kind == "server" else kind
    async with Network("app", transport=MemoryHub().bind, data_dir=tmp_path) as network:
        builder = network.groups().with_key(KEY).with_consensus_config(ALONE)
        group = builder.with_state_machine(Counter()).with_log_storage(storage).join()
        await group.when().online()
        assert port_of(group).is_store_exclusive == (kind != "server")
