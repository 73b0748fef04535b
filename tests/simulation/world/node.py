"""A simulated node: a disk, and a process that runs the production code."""

import asyncio
from collections.abc import Callable, Collection, Coroutine, Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final, Protocol

from mosaik._util.predecessor import PredecessorWait
from mosaik.discovery import BootstrapStatus, DiscoveryConfig
from mosaik.discovery.discovery import DiscoveryService
from mosaik.discovery.wire import PROTOCOL as DISCOVERY
from mosaik.errors import ApplyError, GroupMismatch, MosaikError
from mosaik.groups import ConsensusConfig, Group, GroupConfig, GroupKey, Groups, SnapshotPolicy
from mosaik.machines import Map, NoOp, StateMachine
from mosaik.primitives.encryption import Keys
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.membership import Configuration
from mosaik.primitives.peer import PeerEntry, SecretKey, SignedPeerEntry
from mosaik.protocol.calls.witness import WitnessFiles
from mosaik.protocol.identity.config import Observer
from mosaik.protocol.identity.key_uses import KeyUses
from mosaik.replica.bonds.wire import PROTOCOL as BONDS
from mosaik.storage import writer
from mosaik.transport.contract import CloseReason, Link
from tests.simulation.checks import MonitoredNode, PlainStore, Property
from tests.simulation.checks.release import Addition, Release
from tests.simulation.checks.results import MachineState
from tests.simulation.checks.versions import newest_spec, release_in_force, required_version
from tests.simulation.scenario import KEY_PERIODS
from tests.simulation.world.box_office import office_of
from tests.simulation.world.context import RunContext
from tests.simulation.world.disk import SimDisk
from tests.simulation.world.key_value import RecordingKeyValue
from tests.simulation.world.loop import VirtualLoop
from tests.simulation.world.machine import LazyMap, RecordingMap, VersionedMap
from tests.simulation.world.network import SimTransport, address_of
from tests.simulation.world.patches import EPOCH_MS
from tests.simulation.world.snapshots import SimSnapshotStore
from tests.simulation.world.store import SimStore
from tests.simulation.world.witness_files import SimWitnessFiles
from tests.simulation.world.writer import SimWorker
from tests.support.probes import applier_of, driver_of, replica_of

__all__ = ["GROUP_KEY", "NETWORK_ID", "NodeListener", "SimNode"]

NETWORK_ID: Final = Digest("simulation")
GROUP_KEY: Final = GroupKey.from_secret("a simulated group")
_DISCOVERY_CONFIG: Final = DiscoveryConfig(max_backoff=2.0)
#: Every node uses this many of the first nodes as its bootstrap peers.
_BOOTSTRAP_PEERS: Final = 3
#: The fraction of nodes that take no snapshots although the others do.
_NO_SNAPSHOTS_RATE: Final = 0.15
#: In a scenario with upgrades, the fraction of processes that set ``auto_upgrade=False``.
_MANUAL_UPGRADE_RATE: Final = 0.1
#: Upload rates in bytes per second. At the lowest, a typical transfer takes about a second.
_UPLOAD_RATES: Final = (1_000, 5_000, 64 << 20)
#: The durations of a call in a worker thread, in virtual seconds. Each process draws one.
_THREAD_SECONDS: Final = (0.0005, 0.0005, 0.005, 0.02)
#: With real clients, the virtual seconds between the two joins of a restart. Each restart draws one.
_JOIN_GAPS: Final = (0.0, 0.0, 0.5, 2.0)
#: With floods, a fraction of the processes has a ``max_pending_bytes`` that holds only some tens of calls.
_LITTLE_MEMORY_RATE: Final = 0.3
_LITTLE_MEMORY_BYTES: Final = 16 * 1024
_FIRST_GROUP: Final = GroupConfig(
    GroupKey.from_secret("the group that a simulated node joins first"),
    ConsensusConfig(),
    NoOp().signature(),
)


class NodeListener(Protocol):
    """Callbacks through which the workload and the operator react to the events of a node."""

    async def on_joined(self, node: SimNode, group: Group[Any, Any, Any]) -> None:
        """Run the application in a process that has just joined the group."""
        ...

    def on_crashed(self, node: SimNode) -> None:
        """Handle the exit of the node's process."""
        ...

    def on_terminated(self, node: SimNode, cause: BaseException | None) -> None:
        """Handle the termination of the group on the node. `cause` is None if it was requested."""
        ...

    def on_quarantined(self, node: SimNode) -> None:
        """Handle the replica's report that its disk was rolled back."""
        ...


class _SimHost:
    """The host interface that `Groups` needs. It takes the place of `Network`."""

    def __init__(self, transport: SimTransport, discovery: DiscoveryService, zone: str) -> None:
        self.zone: Final = zone
        self.peer: Final = transport.peer
        self.network_id: Final = NETWORK_ID
        self.key_uses: Final = KeyUses()
        self.has_bad_ticket_file = False
        self.needs_lasting_log: Final = False
        self.witness_files: WitnessFiles | None = None
        self.badges: Final = discovery.badges
        self.durable: Final = True
        self.data_dir: Final[Path | None] = None
        self.storage_url: Final[str | None] = None
        self.postponed_move: Final = None
        self.encryption_keys: Final[Keys] = ()
        self.predecessor: Final = PredecessorWait()
        self.consensus: Final[dict[str, Any]] = {}
        self.snapshots: Final[dict[str, Any]] = {}
        self._handlers: Final[dict[str, Callable[[Link], Any]]] = {}
        self._transport = transport
        self._discovery = discovery

    def refuse_ignored(self, names: Collection[str]) -> None:
        pass

    def entry(self) -> SignedPeerEntry:
        return self._discovery.catalog().local()

    def members(self, group: Digest) -> Iterable[SignedPeerEntry]:
        return self._discovery.catalog().members(group)

    def peers(self) -> Iterable[SignedPeerEntry]:
        return self._discovery.catalog().signed_peers()

    def restore_files(self) -> list[Path]:
        return []

    def bootstrap_status(self) -> BootstrapStatus:
        return self._discovery.bootstrap_status()

    def entry_of(self, peer: PeerId) -> SignedPeerEntry | None:
        return self._discovery.catalog().get_signed(peer)

    def addresses_of(self, entry: PeerEntry) -> tuple[str, ...]:
        return self._discovery.addresses_of(entry)

    def neighbours(self) -> Collection[PeerId]:
        return self._discovery.neighbours()

    def feed(self, entry: SignedPeerEntry) -> None:
        self._discovery.feed(entry)

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        return self._discovery.watch(lambda _: changed())

    def add_groups(self, *groups: Digest) -> None:
        self._discovery.add_groups(*groups)

    def remove_groups(self, *groups: Digest) -> None:
        self._discovery.remove_groups(*groups)

    async def dial(self, address: str, peer: PeerId, timeout: float) -> Link:
        return await self._transport.dial(address, BONDS, expect=peer, timeout=timeout)

    def accept(self, protocol: str, handler: Callable[[Link], Any]) -> None:
        self._handlers[protocol] = handler

    def dispatch(self, link: Link) -> None:
        """Pass an incoming link to the handler of its protocol."""
        handler = self._handlers.get(link.protocol)
        if handler is None:
            link.close(CloseReason.INVALID_PROTOCOL, "unsupported protocol")
        else:
            handler(link)


class SimNode(MonitoredNode):
    """A node, running or not. The attributes that belong to the process are None while it is down.

    Attributes:
        disk: The disk, which survives crashes.
        witness_files: The files of its current host, in a scenario with `Scenario.witnesses`.
        loop: The event loop of the process.
        groups: The groups of the process.
        group: The group handle of the process.
        machine: The state machine of the process.
        key_value: Takes the place of `machine` in a scenario with `Scenario.coordination`.
        machine_states: The states in which its machines were observed, in all its processes.
        live_store: The store that the process has opened.
        worker: The writer of that store.
        observer: Whether the node joins as an observer.
        zone: The node's zone, or empty.
        closing: Whether the application is closing the group in order to exit.
        terminated: Whether the group has terminated in the current process.
        join_gap: Seconds for which the next process runs only another group. None draws them.
        starts: Number of times that the process was started.
        release: The code with which the next process starts.
        auto_upgrade: That setting of the process.
        fixed_through: The `RecordingMap.fixed_through` of the next process.
    """

    def __init__(
        self, context: RunContext, listener: NodeListener, name: str, directory: Path
    ) -> None:
        self._secret = SecretKey.from_bytes(context.rng.randbytes(32))
        self.peer_id = self._secret.peer
        super().__init__(name, bytes(self.peer_id), PlainStore(b""))
        self.disk: Final = SimDisk(name, directory)
        self.witness_files = SimWitnessFiles(self.disk) if context.scenario.witnesses else None
        self.loop: VirtualLoop | None = None
        self.groups: Groups | None = None
        self.group: Group[Any, Any, Any] | None = None
        self.machine: RecordingMap | None = None
        self.key_value: RecordingKeyValue | None = None
        self.machine_states: Final[list[MachineState]] = []
        self.live_store: SimStore | None = None
        self.worker: SimWorker | None = None
        self.observer = self.closing = self.terminated = False
        self.join_gap: float | None = None
        self.starts = 0
        self.zone = ""
        self.release = self._started_release = Release()
        self.auto_upgrade = True
        self.fixed_through = 0
        self._context: Final = context
        self._listener: Final = listener
        self._transport: SimTransport | None = None
        self._clock_error_ms = context.rng.randrange(-2000, 2000)
        self._policy: Final = self._draw_policy()
        self._address = address_of(self.peer_id)
        context.addresses.append(self._address)

    def lose_identity(self, *, keeps_address: bool) -> None:
        """Turn a stopped node into a new peer with an empty disk. Bootstrap lists follow its address."""
        assert not self.is_up
        context = self._context
        self.disk.wipe()
        self._secret = SecretKey.from_bytes(context.rng.randbytes(32))
        self.peer_id = self._secret.peer
        self.peer = bytes(self.peer_id)
        context.trace(f"{self.name} becomes {self.peer_id.short}")
        context.ledger.counts["addresses reused"] += keeps_address
        if not keeps_address:
            place = context.addresses.index(self._address)
            self._address = context.addresses[place] = address_of(self.peer_id)

    @property
    def upload_seconds(self) -> float:
        """The least time in which this node's upload rate lets it send its recorded snapshot."""
        recorded = self.disk.contents.snapshot if self.disk.contents is not None else None
        return 0.0 if recorded is None else recorded.size / self._policy.rate

    def _draw_policy(self) -> SnapshotPolicy:
        rng, mean = self._context.rng, self._context.scenario.snapshot_entries
        return SnapshotPolicy(
            entries=max(1, rng.randint(mean // 2, mean * 3 // 2)),
            keep=rng.choice((1, 1, 2, 3)),
            rate=rng.choice(_UPLOAD_RATES),
            store=SimSnapshotStore(self._context, self.disk),
            enabled=bool(mean) and rng.random() >= _NO_SNAPSHOTS_RATE,
        )

    @property
    def is_up(self) -> bool:
        """Whether the process is running."""
        return self.loop is not None

    @property
    def is_serving(self) -> bool:
        """Whether the process is running, is not paused, and has a group that has not terminated."""
        loop, group = self.loop, self.group
        return loop is not None and group is not None and not loop.is_paused and not self.terminated

    @property
    def is_leader(self) -> bool:
        """Whether the replica considers itself the leader."""
        core = self.core
        return self.is_up and core is not None and core.view.is_leader

    @property
    def is_quiescent(self) -> bool:
        """Whether the running replica has stopped its timers."""
        return self.group is not None and driver_of(self.group)._quiescence.is_quiescent  # pyright: ignore[reportPrivateUsage]  # no public equivalent

    @property
    def configuration(self) -> Configuration:
        """The configuration that the running replica uses."""
        assert self.core is not None
        return self.core.view.configuration

    @property
    def applied_index(self) -> int:
        """The index of the last entry that the running replica has applied."""
        assert self.group is not None
        return applier_of(self.group).applied  # pyright: ignore[reportPrivateUsage]  # the public index lags behind

    @property
    def running_release(self) -> Release:
        """The code of the running process, or else of the next one."""
        return self.release if self.group is None else self._started_release

    def knows(self, request: object) -> bool:
        """Return whether the node's code has this command or query."""
        upgrades = self._context.scenario.upgrades
        return not upgrades or required_version(request) <= self.running_release.version

    def record_machine(self) -> None:
        """Add the machine's state to `machine_states`, unless there is none or it is being restored."""
        machine, group = self.machine, self.group
        if machine is None or group is None or not self.cluster_id:
            return
        if not applier_of(group).is_suspended:  # pyright: ignore[reportPrivateUsage]  # no public equivalent
            state = MachineState(
                node=self.name,
                cluster_id=self.cluster_id,
                group_id=group.id,
                applied_index=self.applied_index,
                items=machine.query(Map.Items()),
                restored=machine.restored,
                contexts=[*machine.contexts],
                version=group.machine_version,
                migrations=[*machine.migrations],
            )
            self.machine_states.append(state)

    def _on_restore(self) -> None:
        self._context.trace(f"{self.name} restores a snapshot")
        self._context.ledger.counts["restores"] += 1

    def start(self) -> None:
        """Start the process on the current disk contents, unless it is already running."""
        if self.is_up:
            return
        context = self._context
        self.starts += 1
        if self.starts > 1:
            context.ledger.counts["restarts"] += 1
        self.terminated = self.closing = False
        context.trace(f"{self.name} starts")
        loop = self.loop = VirtualLoop(  # type: ignore[abstract]  # it has no sockets or subprocesses
            context.scheduler, self, on_error=context.report_error
        )
        loop.executor_seconds = context.rng.choice(_THREAD_SECONDS)
        if context.scenario.leases:
            loop.set_clock_rate(context.rng.choice(context.scenario.clock_rates))
        self.sync_wall_clock()
        self.spawn(partial(self._main, loop))

    def spawn(self, function: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Run a coroutine function as a task of the running process."""
        loop = self.loop
        assert loop is not None
        loop.call_soon(lambda: loop.create_task(function()))

    def sync_wall_clock(self) -> None:
        """Set the wall clock of a running process to within two seconds of the correct time."""
        if self.loop is not None:
            self.loop.wall_offset_ms = EPOCH_MS + self._clock_error_ms

    def open_store(self) -> SimStore:
        """Open the store on behalf of the running process."""
        store = self.live_store = SimStore(self._context, self, self.disk)
        return store

    async def _main(self, loop: VirtualLoop) -> None:
        transport = self._transport = SimTransport(
            self._context.network, loop, self.peer_id, self._address
        )
        scenario = self._context.scenario
        addresses = self._context.addresses[
            : scenario.nodes if scenario.lists_all else _BOOTSTRAP_PEERS
        ]
        discovery = DiscoveryService(
            self._secret,
            NETWORK_ID,
            transport,
            bootstrap=[address for address in addresses if address != transport.address],
            config=_DISCOVERY_CONFIG,
        )
        host = _SimHost(transport, discovery, self.zone)
        host.witness_files = self.witness_files
        host.accept(DISCOVERY, discovery.accept)
        await transport.start(host.dispatch)
        await discovery.start()
        groups = self.groups = Groups(host)
        await self._join_first_group(groups)
        group = self.group = (
            groups.with_key(GROUP_KEY)
            .with_state_machine(self._create_machine())
            .with_log_storage(self.disk.url, allow_volatile=self.disk.volatile)
            .with_consensus_config(self._consensus_config())
            .with_snapshots(self._policy)
            .join()
        )
        # An application sees a termination on its next call. The simulator must see it immediately.
        replica_of(group).task.add_done_callback(partial(self._on_terminated, loop))  # pyright: ignore[reportPrivateUsage]
        await self._listener.on_joined(self, group)

    async def _join_first_group(self, groups: Groups) -> None:
        """Show clients another group for a while. It has no replica, because the monitors know only one."""
        context, gap = self._context, self.join_gap
        if gap is None and context.scenario.coordination and self.starts > 1:
            gap = context.rng.choice(_JOIN_GAPS)
        if gap:
            context.ledger.counts["restarts with two joins"] += 1
            acceptor: Any = groups._clients  # pyright: ignore[reportPrivateUsage]
            running, state = acceptor._groups, SimpleNamespace(online=SimpleNamespace(value=True))
            first = SimpleNamespace(config=_FIRST_GROUP, has_ended=False, state=state)
            first.activity = SimpleNamespace(counters=SimpleNamespace(denied_foreign=0))
            acceptor._groups = lambda: [first, *running()]
            await asyncio.sleep(gap)  # virtual time

    def _create_machine(self) -> StateMachine[Any, Any, Any]:
        self._started_release = self.release
        self._context.ledger.releases[self.peer].add(self.release)
        if self._context.scenario.machine:
            return office_of(self.release)(price=self._context.rng.randint(1, 99))
        if self._context.scenario.coordination:
            self.key_value = RecordingKeyValue(self._context, self.name)
            return self.key_value
        self.machine = self._create_map()
        if (
            self._context.scenario.exceptions
        ):  # Added attributes would disable a plain machine's snapshots.
            self.machine.fixed_through = self.fixed_through
        return self.machine

    def _create_map(self) -> RecordingMap:
        if not self._context.scenario.upgrades:
            cls = LazyMap if self._context.scenario.lazy_snapshots else RecordingMap
            return cls(self.record_machine, self._on_restore)
        return VersionedMap(self.release.version, self.record_machine, self._on_restore)

    def _consensus_config(self) -> ConsensusConfig:
        """Return the group's configuration, with timeouts at about a third of the defaults."""
        scenario = self._context.scenario
        is_manual = scenario.upgrades and self._context.rng.random() < _MANUAL_UPGRADE_RATE
        self.auto_upgrade = not is_manual
        expect = 1 if scenario.split_bootstrap else scenario.initial_voters
        config = ConsensusConfig(
            heartbeat_interval=0.2,
            election_timeout=0.7,
            election_timeout_jitter=0.3,
            bootstrap_delay=0.5,
            forward_timeout=scenario.forward_timeout,
            query_timeout=1.0,
            read_lease=scenario.read_lease,
            bootstrap_expect=None if scenario.lists_all else expect,
            max_voters=scenario.max_voters,
            dead_voter_timeout=6.0,
            leadership=Observer() if self.observer else None,
            auto_upgrade=self.auto_upgrade,
        )
        if scenario.key_limit:
            config = replace(
                config, idempotency_period=KEY_PERIODS[1], max_idempotency_keys=scenario.key_limit
            )
        if scenario.floods and self._context.flood_rng.random() < _LITTLE_MEMORY_RATE:
            config = replace(config, max_pending_bytes=_LITTLE_MEMORY_BYTES)
        return config

    def _on_terminated(self, loop: VirtualLoop, _: object) -> None:
        if self.loop is not loop or self.terminated:
            return
        self.terminated = True
        assert self.group is not None
        cause = replica_of(self.group).terminated().__cause__  # pyright: ignore[reportPrivateUsage]  # as above
        context = self._context
        reason = "on request" if cause is None else type(cause).__name__
        context.trace(f"{self.name}: group terminated: {reason}")
        context.ledger.counts[f"terminated: {reason}"] += 1
        if isinstance(cause, GroupMismatch):
            self._replace_refused_code(cause)
            self._listener.on_terminated(self, cause)
        elif isinstance(cause, ApplyError) and isinstance(cause.__cause__, ZeroDivisionError):
            self._listener.on_terminated(self, cause)
        elif cause is not None and not self.disk.can_explain(cause):
            context.report_error(cause, f"{self.name}: the group terminated")
        else:
            self._listener.on_terminated(self, cause)

    def _replace_refused_code(self, error: GroupMismatch) -> None:
        """Require that the rules refuse this code, and deploy what it lacks, as the error says."""
        context, running = self._context, self.running_release
        # A start also refuses code below the version of a bootstrap that is stored, but not yet committed.
        first = newest_spec([it for it in self.store.entries if it.kind is EntryKind.BOOTSTRAPPED])
        in_force = release_in_force(context.ledger).union(Release(first.version))
        is_refused = not running.fits(in_force)
        if not is_refused and context.scenario.machine:
            model = context.office(self.cluster_id)
            model.catch_up()
            lacking = model.held[self.applied_index] & ~running.additions
            is_refused = bool(lacking & (Addition.COMMAND | Addition.ATTRIBUTE))
            context.ledger.counts["stopped for a timer"] += Addition.COMMAND in lacking
            context.ledger.counts["stopped for an attribute"] += Addition.ATTRIBUTE in lacking
        detail = f"{self.name} runs {running}, and {in_force} is in force: {error}"
        context.require(is_refused, Property.FITTING_CODE_RUNS, detail)
        self.release = self.release.union(in_force)

    def crash(self, *, persist_write: bool | None = None, power_loss: bool = False) -> None:
        """Kill the process, unless it is already down. Queued writes are lost.

        Args:
            persist_write: Whether the write in flight reaches the disk. Random by default.
            power_loss: Also stop the machine. Peers then do not see the connections close, and
                unsynced file contents are lost.
        """
        loop, transport, context = self.loop, self._transport, self._context
        if loop is None:
            return
        worker, self.worker = self.worker, None
        if persist_write is None:
            persist_write = context.rng.random() < 0.5
        persists = bool(persist_write and worker and not worker.stopped and worker.in_flight)
        context.trace(f"{self.name} crashes{', its last write persists' if persists else ''}")
        self.loop = self._transport = None
        if worker is not None:
            worker.stopped = True
            if persists and worker.sim_store.poisoned is None:
                self._persist_last_write(worker)
        half_open = transport.crash(power_loss=power_loss) if transport is not None else []
        if self.live_store is not None:
            self.live_store.kill(power_loss=power_loss)
            writer.workers.pop(id(self.live_store), None)
            self.live_store = None
        if self.witness_files is not None:
            self.witness_files.on_crashed()
        if power_loss:
            self.disk.snapshots.lose_unsynced()
        if self.disk.volatile:
            self.disk.wipe()
        self.core = self.groups = None
        loop.kill()
        group, self.group, self.machine, self.key_value = self.group, None, None, None
        if group is not None:
            group._open = False  # pyright: ignore[reportPrivateUsage]  # avoids the warning about an unclosed group
        self._listener.on_crashed(self)
        for link in half_open:
            # The peer gets a reset when the machine is back, unless its heartbeats time out first.
            context.scheduler.after(context.rng.uniform(1.0, 3.0), partial(link.reset, died=False))

    def _persist_last_write(self, worker: SimWorker) -> None:
        try:
            worker.sim_store.commit([(write.log, write.batch) for write in worker.in_flight or ()])
        except MosaikError as error:
            self._context.trace(f"{self.name}'s last write: {error}")
        except Exception as error:  # reported as a violation
            self._context.report_error(error, f"{self.name}'s last write")

    def __repr__(self) -> str:
        return f"SimNode({self.name}, {'up' if self.is_up else 'down'})"
