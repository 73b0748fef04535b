"""A replica's driver around a consensus core whose effects a test supplies."""

from collections.abc import Callable, Sequence
from typing import Any, cast

from mosaik.consensus import Effects, Input, View
from mosaik.encoding.codec import Codec
from mosaik.errors import MosaikError
from mosaik.groups import SnapshotPolicy
from mosaik.machines import Counter
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.ids import PeerId
from mosaik.primitives.membership import Configuration, Replica
from mosaik.protocol.identity.config import ConsensusConfig, GroupConfig
from mosaik.replica.apply.applier import AnyMachine
from mosaik.replica.apply.host import MachineHost
from mosaik.replica.bonds.peering import Peering
from mosaik.replica.driver import Driver
from mosaik.replica.log.repair_fetch import RepairFetcher
from mosaik.replica.port import CorePort
from mosaik.replica.requests.owner import Requests
from mosaik.replica.snapshots.manager import SnapshotManager
from mosaik.replica.snapshots.transfer import SnapshotTransfers
from mosaik.replica.state import GroupState
from tests.support.fakes import KEY

ME = Replica(b"p" * 32, b"s" * 16, 0)


class ScriptedCore:
    """A fake consensus core whose next step's effects the test supplies."""

    def __init__(self) -> None:
        self.log: list[Entry[Any]] = []
        self.applicable = 0
        self.is_leader = True
        self.lets_inputs_wait = False
        self.then: Callable[[Effects, Sequence[Input]], None] | None = None

    @property
    def view(self) -> View:
        return View(
            term=1,
            leader=ME,
            is_leader=self.is_leader,
            commit_index=self.applicable,
            applicable_index=self.applicable,
            last_index=len(self.log),
            cluster_id=b"h",
            bootstrapped=True,
            online=True,
            configuration=Configuration(),
            role="leader",
        )

    def entries(self, first: int, last: int) -> list[Entry[Any]]:
        return self.log[first - 1 : last]

    def can_wait(self, inputs: Sequence[Input]) -> bool:
        return self.lets_inputs_wait

    def foreign_members(self) -> dict[bytes, bytes]:
        return {}

    def stranded_by(self) -> bytes:
        return b""

    def step(self, inputs: Sequence[Input], now: float, wall_ms: int, lease_now: float) -> Effects:
        effects = Effects(deadline=now + 3600)
        if self.then is not None:
            then, self.then = self.then, None
            then(effects, inputs)
        return effects


class Runtime:
    """The parts of a runtime, built as `RunningGroup` builds them."""

    def __init__(self, machine: AnyMachine, consensus: ConsensusConfig) -> None:
        self.failed: list[MosaikError] = []
        self.state, config = GroupState(), GroupConfig(KEY, consensus, machine.signature())
        port = self.port = CorePort(
            PeerId.from_bytes(ME.peer),
            config,
            self.state,
            self.failed.append,
            node_label=lambda: PeerId.from_bytes(ME.peer).short,
            borrow_handle=lambda wait: None,
            services=(),
        )
        self.host = MachineHost(port, machine)
        # The scripted core has no members, so no leader could clear this replica.
        self.requests = Requests(port, self.host)
        self.snapshots = SnapshotManager(port, self.host, SnapshotPolicy())
        self.driver = Driver(
            port,
            self.host,
            self.requests,
            self.snapshots,
            SnapshotTransfers(port, self.snapshots),
            RepairFetcher(port.bonds, lambda: True),
            peering=Peering(cast("Any", None), lambda link: None),
            on_storage_error=self.failed.append,
            on_left=lambda: None,
        )


def increments(count: int) -> list[Entry[Any]]:
    payload = Codec[Any](Counter().command_type).encode(Counter.Increment(1))
    entries: list[Entry[Any]] = []
    for index in range(1, count + 1):
        before = entries[-1].checksum if entries else 0
        entries.append(seal(EntryKind.COMMAND, index, 1, index, payload, before))
    return entries
