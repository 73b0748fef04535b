"""One simulated node: its disk, and the process on it that runs what ships."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from mosaik.discovery import BootstrapStatus, Discovery
from mosaik.discovery.wire import PROTOCOL as DISCOVERY
from mosaik.errors import CorruptEntry, MosaikError
from mosaik.groups import Group, Groups
from mosaik.groups.bonds.wire import PROTOCOL as BONDS
from mosaik.machines import ApplyContext, Map
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import SecretKey, SignedPeerEntry
from mosaik.storage.store.log import EngineLog
from mosaik.testing.simulation.checks import MonitoredNode, PlainStore, Property, monitor
from mosaik.testing.simulation.world.disk import SimDisk, SimEnvironment
from mosaik.testing.simulation.world.loop import VirtualLoop
from mosaik.testing.simulation.world.network import SimTransport, address_of
from mosaik.testing.simulation.world.scheduler import Scheduler
from mosaik.transport.contract import CloseReason, Link

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation
    from mosaik.testing.simulation.world.writer import SimWorker

__all__ = ["ORDINARY_DISK", "SimNode"]

#: Range of the seconds that a commit takes.
ORDINARY_DISK: Final = (0.001, 0.008)


class NotingMap(Map[str, int]):
    """Most commands leave the same map when they are applied twice, and none asks when it was given. So this
    notes what it is told with each.

    Attributes:
        told: the context of each command that was applied.
    """

    def __init__(self) -> None:
        super().__init__(str, int)
        self.told: list[ApplyContext] = []

    def apply(self, command: Any, context: ApplyContext) -> Any:
        self.told.append(context)
        return super().apply(command, context)

    def reset(self) -> None:
        self.told = []
        super().reset()


class _Here:
    """The node, as its groups see it (`mosaik.groups._host.HostNode`)."""

    def __init__(self, node: SimNode, transport: SimTransport, discovery: Discovery) -> None:
        self.peer: Final = node.peer_id
        self.network_id: Final = node.simulation.network_id
        self.durable: Final = True
        self.data_dir: Final[Path | None] = None
        self.storage_url: Final[str | None] = None
        self.consensus: Final[dict[str, Any]] = {}
        self.handlers: Final[dict[str, Callable[[Link], Any]]] = {}
        self._transport = transport
        self._discovery = discovery

    def entry(self) -> SignedPeerEntry:
        return self._discovery.catalog().local()

    def members(self, group: Digest) -> Iterable[SignedPeerEntry]:
        return self._discovery.catalog().members(group)

    def peers(self) -> Iterable[SignedPeerEntry]:
        return self._discovery.catalog().signed_peers()

    def bootstrap_status(self) -> BootstrapStatus:
        return self._discovery.bootstrap_status()

    def entry_of(self, peer: PeerId) -> SignedPeerEntry | None:
        return self._discovery.catalog().get_signed(peer)

    def neighbours(self) -> Collection[PeerId]:
        return self._discovery.neighbours()

    def feed(self, entry: SignedPeerEntry) -> None:
        self._discovery.feed(entry)

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        return self._discovery.watch(lambda _: changed())

    def add_group(self, group: Digest) -> None:
        self._discovery.add_groups(group)

    def remove_group(self, group: Digest) -> None:
        self._discovery.remove_groups(group)

    async def dial(self, address: str, peer: PeerId, timeout: float) -> Link:
        return await self._transport.dial(address, BONDS, expect=peer, timeout=timeout)

    def accept(self, protocol: str, handler: Callable[[Link], Any]) -> None:
        self.handlers[protocol] = handler


class SimNode(MonitoredNode):
    """A node, up or down.

    Attributes:
        disk: outlives the process.
        loop: the process's event loop, while it is up.
        group: the process's handle of the group.
        machine: the process's copy of what is replicated.
        worker: who writes on the disk.
        left: it left the group for good.
        closing: its application closes the group, and ends.
        terminated: the group ended on it by itself, and nobody has looked at it yet.
        disk_seconds: range of the seconds that a commit takes.
    """

    def __init__(self, simulation: Simulation, number: int, directory: Path) -> None:
        chance = simulation.chance
        self.secret: Final = SecretKey.from_bytes(chance.randbytes(32))
        self.peer_id: Final = self.secret.peer
        self.disk: Final = SimDisk(f"n{number}", directory)
        super().__init__(f"n{number}", bytes(self.peer_id), PlainStore(b""))
        self.simulation: Final = simulation
        self.scheduler: Final[Scheduler] = simulation.scheduler
        self.loop: VirtualLoop | None = None
        self.transport: SimTransport | None = None
        self.group: Group[Any, Any, Any] | None = None
        self.machine: NotingMap | None = None
        self.worker: SimWorker | None = None
        self.sim_store: SimEnvironment | None = None
        self.left = False
        self.terminated = self.closing = False
        self.disk_seconds = ORDINARY_DISK
        self.observer = False
        self.starts = 0
        self._calendar_error_ms = chance.randrange(-2000, 2000)

    # -- what it is ---------------------------------------------------------------------------------

    @property
    def up(self) -> bool:
        return self.loop is not None

    @property
    def serving(self) -> bool:
        """Its process runs, is not frozen, and its group has not ended."""
        loop, group = self.loop, self.group
        return loop is not None and group is not None and not loop.frozen and not self.terminated

    @property
    def leading(self) -> bool:
        core = self.core
        return self.up and core is not None and core.view.is_leader

    def disk_delay(self) -> float:
        """Seconds that the next commit takes."""
        low, high = self.disk_seconds
        return low + (high - low) * self.simulation.chance.random()

    # -- its process --------------------------------------------------------------------------------

    def start(self) -> None:
        """Starts the process on whatever the disk holds."""
        if self.up or self.left:
            return
        simulation = self.simulation
        self.starts += 1
        if self.starts > 1:
            simulation.ledger.counts["restarts"] += 1
        self.terminated = self.closing = False
        simulation.note(f"{self.name} starts")
        loop = self.loop = VirtualLoop(  # type: ignore[abstract]  # it has no sockets and no processes
            self.scheduler, self, failed=simulation.failed
        )
        self.set_calendar()
        loop.call_soon(lambda: loop.create_task(self._main(loop)))

    def set_calendar(self) -> None:
        """Somebody sets its calendar clock, nearly right, if it is up."""
        if self.loop is not None:
            self.loop.wall_ms = self.simulation.calendar_ms + self._calendar_error_ms

    async def _main(self, loop: VirtualLoop) -> None:
        simulation = self.simulation
        transport = self.transport = SimTransport(simulation.wires, loop, self.peer_id)
        discovery = Discovery(
            self.secret,
            simulation.network_id,
            transport,
            bootstrap=[
                address_of(node.peer_id) for node in simulation.nodes[:3] if node is not self
            ],
            config=simulation.discovery,
        )
        here = _Here(self, transport, discovery)

        def dispatch(link: Link) -> None:
            handler = here.handlers.get(link.protocol)
            if handler is None:
                link.close(CloseReason.INVALID_PROTOCOL, "nobody here speaks it")
            else:
                handler(link)

        here.accept(DISCOVERY, discovery.accept)
        await transport.start(dispatch)
        await discovery.start()
        groups = Groups(here)
        machine = self.machine = NotingMap()
        stage = groups.with_key(simulation.key).with_state_machine(machine)
        config = simulation.consensus(observer=self.observer)
        storage = stage.with_log_storage(f"sim://{self.name}", allow_volatile=self.disk.volatile)
        group = storage.with_consensus_config(config).join()
        self.group = group
        # How a group ended is heard by whoever asks it for something next; here it is heard at once.
        group._running.task.add_done_callback(partial(self._ended, loop))  # pyright: ignore[reportPrivateUsage]
        await simulation.applications.run(self, group)

    def _ended(self, loop: VirtualLoop, _: object) -> None:
        """The group ended on this node: it was told to, or it cannot go on."""
        if self.loop is loop and not self.terminated:
            self.terminated = True
            assert self.group is not None
            error = self.group._running.terminated()  # pyright: ignore[reportPrivateUsage]  # as above
            self.simulation.terminated(self, error.__cause__)

    def crash(self, *, lands: bool | None = None, silent: bool = False) -> None:
        """Ends the process: what was not written is gone, and the write in flight lands or not.

        Args:
            lands: whether it does; decided by chance when not given.
            silent: the machine goes with it, so that nobody sees its links close.
        """
        loop, transport = self.loop, self.transport
        if loop is None:
            return
        simulation = self.simulation
        worker, self.worker = self.worker, None
        writing = worker.writing if worker is not None and not worker.dead else None
        landed = lands if lands is not None else simulation.chance.random() < 0.5
        simulation.note(f"{self.name} crashes{', its write lands' if writing and landed else ''}")
        self.loop = self.transport = None
        if worker is not None:
            worker.dead = True
            if writing and landed and worker.store.poisoned is None:
                try:
                    worker.store.commit([(write.log, write.batch) for write in writing])
                except MosaikError as error:
                    simulation.note(f"{self.name}'s last write: {error}")
                except Exception as error:  # noqa: BLE001  # reported as a violation
                    simulation.failed(error, f"{self.name}'s last write")
        left = transport.crash(silent=silent) if transport is not None else []
        if self.sim_store is not None:
            self.sim_store.kill(machine=silent)
            simulation.forget_worker(self.sim_store)
            self.sim_store = None
        if self.disk.volatile:
            self.disk.wipe()
        self.core = None
        loop.die()
        group, self.group, self.machine = self.group, None, None
        if group is not None:
            group._open = False  # pyright: ignore[reportPrivateUsage]  # a process that is gone forgets nothing
        simulation.clients.crashed(self)
        for link in left:
            # Whoever still holds an end of it hears when the machine is back, or by missed heartbeats.
            simulation.scheduler.after(
                simulation.chance.uniform(1.0, 3.0), partial(link.reset, died=False)
            )

    # -- what its disk does -------------------------------------------------------------------------

    def open_store(self) -> SimEnvironment:
        """A process opens the store."""
        store = self.sim_store = SimEnvironment(self.disk, self)
        return store

    def opened(self, store: SimEnvironment, log: EngineLog[Any]) -> None:
        del store
        known = self.disk.contents
        if known is not None:
            self._require_remembered(known, log)
            if self.disk.tampered and log.last_id.index < known.last:
                self._require_missed(known, log)
        try:
            found = PlainStore.read(log)
        except CorruptEntry:
            # Opening scans nothing, so that whoever needs the entry finds this out, and not the observer.
            assert known is not None
            self.disk.contents = self.store = known.seen_by(log)
            self.simulation.ledger.counts["opened with damage inside"] += 1
            self.simulation.note(f"{self.name} opens {self.store}, which is damaged")
            return
        if found.suspect:
            self.simulation.ledger.counts["suspect tails"] += 1
        if known is not None:
            # Damage may shorten a log, and never changes it; nor does what peers give back.
            kept = known if not self.disk.tampered else known.seen_by(log)
            with self.simulation.judging():
                self.simulation.ledger.require(
                    found.same_as(kept),
                    Property.STORE_CONTRACT,
                    f"{self.name} opens a store that holds {found}; {known} was written",
                )
            found.behind = kept.behind  # peers may give that back, too
        self.simulation.note(f"{self.name} opens {found}")
        self.disk.tampered = False
        self.disk.contents = self.store = found

    def called_damaged(self, error: CorruptEntry, *, since_empty: bool = False) -> None:
        """Somebody has to have destroyed data on the disk: since it was opened, or since it was empty."""
        with self.simulation.judging():
            self.simulation.ledger.require(
                self.disk.spoilt if since_empty else self.disk.tampered,
                Property.STORE_CONTRACT,
                f"{self.name} calls a log damaged that is whole: {error}",
            )

    def _require_missed(self, known: PlainStore, log: EngineLog[Any]) -> None:
        """A log that damage made shorter says that something is missing."""
        with self.simulation.judging():
            self.simulation.ledger.require(
                log.suspect is not None,
                Property.STORE_CONTRACT,
                f"{self.name} opens a log that ends at {log.last_id.index} and misses nothing; it held {known}",
            )

    def _require_remembered(self, known: PlainStore, log: EngineLog[Any]) -> None:
        """Damage to entries changes no vote, and nobody forgets without a write that there was some."""
        suspect = log.suspect.end if log.suspect is not None else 0
        with self.simulation.judging():
            self.simulation.ledger.require(
                log.hard_state == known.hard_state,
                Property.STORE_CONTRACT,
                f"{self.name} opens a store with {log.hard_state}; {known.hard_state} was written",
            )
            self.simulation.ledger.require(
                self.disk.tampered or suspect == known.suspect,
                Property.STORE_CONTRACT,
                f"{self.name} opens {known}, and suspects what is up to {suspect}",
            )

    def writing(self, batch: WriteBatch[Any]) -> None:
        with self.simulation.judging():
            monitor.before_write(self.simulation.ledger, self, batch)

    def written(self, batch: WriteBatch[Any]) -> None:
        with self.simulation.judging():
            self.store.apply(batch)
            monitor.after_write(self.simulation.ledger, self, batch)

    def __repr__(self) -> str:
        return f"SimNode({self.name}, {'up' if self.up else 'down'})"
