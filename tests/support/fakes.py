"""A minimal node and store for group tests, with hooks for injecting faults."""

import asyncio
import copy
import threading
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

from msgspec.structs import replace

from mosaik._util.predecessor import PredecessorWait
from mosaik.discovery import BootstrapStatus
from mosaik.errors import DialError
from mosaik.groups import ConsensusConfig, GroupKey, Groups
from mosaik.primitives.encryption import Keys
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey, SignedPeerEntry
from mosaik.protocol.calls.witness import WitnessFiles
from mosaik.protocol.identity.key_uses import KeyUses
from mosaik.storage import GroupLog, Store
from mosaik.storage.contract import Capability, Description, LogIdentity
from mosaik.storage.framework.ownership import claim
from mosaik.storage.framework.state import LogSlot
from mosaik.storage.framework.store import EngineStore
from mosaik.transport import Link, MemoryHub, MemoryTransport
from mosaik.transport.badges import Badges
from tests.storage.memory_engine import MemoryEngine


def fast(**changes: Any) -> ConsensusConfig:
    """Return consensus parameters with timeouts of a fraction of a second."""
    settings: dict[str, Any] = {
        "heartbeat_interval": 0.05,
        "election_timeout": 0.15,
        "election_timeout_jitter": 0.15,
        "bootstrap_delay": 0.1,
        "forward_timeout": 1.0,
        "query_timeout": 1.0,
    }
    return ConsensusConfig(**{**settings, **changes})


FAST = fast()
KEY = GroupKey.from_secret("a group key for tests")


class World:
    """The environment of a test's nodes: one in-memory transport and one shared catalog."""

    def __init__(self) -> None:
        self.hub = MemoryHub()
        self.network = Digest("test")
        self.entries: dict[PeerId, SignedPeerEntry] = {}
        self.watchers: list[Callable[[], None]] = []
        self.nodes: list[FakeNode] = []

    async def node(self, *, durable: bool = True) -> FakeNode:
        node = FakeNode(self, durable=durable)
        await node.start()
        self.nodes.append(node)
        return node

    def put(self, entry: SignedPeerEntry) -> None:
        known = self.entries.get(entry.entry.peer)
        if known is None or entry.entry.is_newer_than(known.entry):
            self.entries[entry.entry.peer] = entry
            for watcher in list(self.watchers):
                asyncio.get_running_loop().call_soon(watcher)

    async def close(self) -> None:
        await asyncio.gather(*(node.groups.close() for node in self.nodes))
        for node in self.nodes:
            await node.transport.close()


class _Credulous(Badges):
    """Takes every entry for one with a badge, as if its author had learned the key's lineage."""

    def are_in(self, entry: PeerEntry) -> bool:
        return True


class FakeNode:
    """A node on a `MemoryHub`."""

    def __init__(self, world: World, *, durable: bool) -> None:
        self.world = world
        self.secret = SecretKey.generate()
        self.peer = self.secret.peer
        self.key_uses = KeyUses()
        self.has_bad_ticket_file = False
        self.needs_lasting_log = False
        self.witness_files: WitnessFiles | None = None
        self.badges: Badges = _Credulous(self.peer)
        self.network_id = world.network
        self.durable = durable
        self.crashed = False
        self.data_dir: Path | None = None
        self.storage_url: str | None = None
        self.postponed_move: None = None
        self.encryption_keys: Keys = ()
        self.predecessor = PredecessorWait()
        self.zone = ""
        self.consensus: dict[str, Any] = {}
        self.snapshots: dict[str, Any] = {}
        self.transport: MemoryTransport = world.hub.bind(self.secret, world.network)
        now = int(time.time() * 1000)
        self._entry = PeerEntry(
            network=world.network,
            version=PeerVersion(now, now),
            peer=self.peer,
            addresses=self.transport.addresses,
        )
        self._handlers: dict[str, Callable[[Link], Any]] = {}
        self.groups = Groups(self)

    async def start(self) -> None:
        await self.transport.start(lambda link: self._handlers[link.protocol](link))
        self.world.put(self.entry())

    def accept(self, protocol: str, handler: Callable[[Link], Any]) -> None:
        self._handlers[protocol] = handler

    def refuse_ignored(self, names: Collection[str]) -> None:
        pass

    def entry(self) -> SignedPeerEntry:
        return self._entry.sign(self.secret)

    def members(self, group: Digest) -> Iterable[SignedPeerEntry]:
        return [
            entry
            for entry in self.world.entries.values()
            if group in entry.entry.groups and entry.entry.peer != self.peer
        ]

    def peers(self) -> Iterable[SignedPeerEntry]:
        return [entry for peer, entry in self.world.entries.items() if peer != self.peer]

    def restore_files(self) -> list[Path]:
        return []

    def bootstrap_status(self) -> BootstrapStatus:
        return BootstrapStatus()

    def entry_of(self, peer: PeerId) -> SignedPeerEntry | None:
        return self.world.entries.get(peer)

    def addresses_of(self, entry: PeerEntry) -> tuple[str, ...]:
        return entry.addresses

    def neighbours(self) -> Collection[PeerId]:
        return ()

    def feed(self, entry: SignedPeerEntry) -> None:
        self.world.put(entry)

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        self.world.watchers.append(changed)
        return lambda: self.world.watchers.remove(changed)

    def add_groups(self, *groups: Digest) -> None:
        self._revise(groups=self._entry.groups | {*groups})

    def remove_groups(self, *groups: Digest) -> None:
        self._revise(groups=self._entry.groups - {*groups})

    def revise(self, **changes: Any) -> None:
        """Change the node's entry and publish it."""
        self._revise(**changes)

    def _revise(self, **changes: Any) -> None:
        self._entry = self._entry.revised(int(time.time() * 1000), **changes)
        self.world.put(self.entry())

    async def dial(self, address: str, peer: PeerId, timeout: float) -> Link:
        if self.crashed:
            raise DialError("the node has crashed")
        return await self.transport.dial(address, "mosaik/groups/1", expect=peer, timeout=timeout)

    def crash(self) -> None:
        """Break the node's links without a goodbye, as if its process were killed."""
        self.crashed = True
        self.world.hub.crash(self.peer)


class _HookedStore(EngineStore):
    """A real store in memory that consults the hooks of its `FakeStore`."""

    def __init__(self, hooks: FakeStore) -> None:
        self.hooks = hooks
        self.memory = MemoryEngine()
        metadata, _ = claim(self.memory, bytes(32), "fake://", None)
        metadata = replace(metadata, peer=mock.ANY)  # It belongs to whichever node uses it.
        key = f"fake-{id(self)}"
        super().__init__(
            self.memory,
            key=key,
            url="fake://",
            metadata=metadata,
            watermark=None,
            released=lambda: None,
        )

    def log(self, identity: LogIdentity, decode: Any = None) -> GroupLog[Any]:
        self.hooks.openings += 1
        if self.hooks.refuse_open is not None:
            raise self.hooks.refuse_open
        log: GroupLog[Any] = super().log(identity, decode)
        self.hooks.opened[identity.group] = log
        return log

    def commit(self, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]) -> None:
        self.hooks.gate.wait()
        for _, batch in batches:
            if (error := self.hooks.fail(batch)) is not None:
                raise error
        super().commit(batches)

    def delete_log(self, slot: LogSlot) -> None:
        super().delete_log(slot)
        self.hooks.deletions += 1

    def describe(self) -> Description:
        durable = self.hooks.durable
        return Description(
            url="fake://" if durable else "memory://fake",
            engine="fake",
            capabilities=frozenset({Capability.KILL_SAFE} if durable else ()),
        )


class FakeStore(Store):
    """A store that outlives its node. If `fail` returns an error for a batch, the commit raises it."""

    def __init__(self, *, durable: bool = True) -> None:
        self.durable = durable
        self.opened: dict[bytes, GroupLog[Any]] = {}
        self.fail: Callable[[WriteBatch[Any]], Exception | None] = lambda batch: None
        self.gate = threading.Event()
        self.gate.set()
        self.openings = 0
        self.deletions = 0
        self.refuse_open: Exception | None = None
        self._hooked = _HookedStore(self)
        super().__init__(self._hooked)

    def back_up(self) -> Callable[[], None]:
        """Return a function that takes the store back to its present contents."""
        saved = copy.deepcopy(vars(self._hooked.memory))

        def restore() -> None:
            vars(self._hooked.memory).update(saved)
            self._hooked.open_logs._slots.clear()

        return restore
