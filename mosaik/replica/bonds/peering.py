"""What the groups of one node share: the connections to peers, and the peers' discovery records.

Theory of operation
-------------------
A node may run a thousand groups, so no event here may cost every group more than a lookup, and
joining one group must not cost in proportion to the others.

*Connections.* There is one `SharedConnection` per peer. If both peers dial at the same moment for
different groups, there are two, and both sides open further streams on the one that the lower peer id
dialled. Otherwise the newest is used, because the peer has lost its end of the older one.

*This node's entry* (its `PeerEntry`) lists all its groups. Signing, sending and verifying it takes time in
proportion to their number, and so does the pause after each change. Groups that start or end during the pause
share the next version.

*Other entries.* When one changes in discovery's `Catalog`, only the groups that the change concerns look at
it again: those whose family (see `GroupConfig`) the peer has started or stopped listing, and those that
require tickets. A restart or a new address concerns every group that the peer lists.
"""

import asyncio
from collections.abc import Callable, Iterable, KeysView
from typing import Final, Protocol
from weakref import WeakValueDictionary

from mosaik._util.pacing import TurnQueue
from mosaik.errors import GroupError
from mosaik.primitives.ids import FAMILY_SIZE, Digest, PeerId
from mosaik.primitives.peer import (
    BADGE_SIZE,
    MAX_ENTRY_SIZE,
    MAX_GROUPS,
    PeerEntry,
    SignedPeerEntry,
)
from mosaik.protocol.identity.config import GroupConfig
from mosaik.replica.bonds.connection import ConnectionHost, SharedConnection
from mosaik.replica.bonds.dialer import DialLimit
from mosaik.replica.node import HostNode
from mosaik.transport.contract import Link
from mosaik.transport.multiplex import Multiplexer, Substream

#: Seconds, per listed group, between two changes of the groups in this node's entry.
_PAUSE_PER_GROUP: Final = 0.001
#: The bytes that one group adds to an entry.
_GROUP_BYTES: Final = 34 + BADGE_SIZE
#: The most quiescent groups that are replacing a lost peer at one time.
_MAX_FAILOVERS: Final = 16
#: The most groups without a leader whose election timers run at one time.
_MAX_ELECTIONS: Final = 16
#: Two connections with one peer that form within this many seconds were dialled simultaneously.
_CROSSING_WINDOW: Final = 2.0


class PeeredGroup(Protocol):
    """What `Peering` needs from a group's `Mesh`. It is a protocol because `Mesh` depends on `Peering`."""

    def reconcile(self) -> None:
        """Look at the peers' discovery records again, because one that concerns this group has changed."""
        ...


class Peering:
    """The connections, dial limits and subscription to discovery that all groups of one node share.

    ``accept`` takes over a stream that a peer has opened.
    """

    def __init__(self, node: HostNode, accept: Callable[[Link], None]) -> None:
        self._node = node
        self._host: Final = ConnectionHost(
            accept, self._learn, self._on_peer_entry, self._on_closed
        )
        self.dial_limits: Final = WeakValueDictionary[tuple[PeerId, str], DialLimit]()
        self.failovers: Final = TurnQueue(_MAX_FAILOVERS)
        self.elections: Final = TurnQueue(_MAX_ELECTIONS)
        self._connections: dict[Multiplexer, SharedConnection] = {}
        self._preferred: dict[PeerId, SharedConnection] = {}
        self._groups: dict[Digest, tuple[GroupConfig, PeeredGroup]] = {}
        self._unwatch: Callable[[], None] | None = None
        #: The entries as of the last notification of the groups.
        self._seen: dict[PeerId, SignedPeerEntry] = {}
        #: The groups that this node's entry lists, and the timer of the pause after its last change.
        self._listed: set[Digest] = set()
        self._pause: asyncio.TimerHandle | None = None

    def connection_to(self, peer: PeerId) -> SharedConnection | None:
        """Return the connection on which to open a stream to ``peer``, or None if it must be dialled."""
        connection = self._preferred.get(peer)
        return connection if connection is not None and connection.is_usable else None

    def connection_of(self, link: Link) -> SharedConnection | None:
        """Return the shared connection that carries the stream ``link``, or None if there is none."""
        return self._connections.get(link.multiplexer) if isinstance(link, Substream) else None

    def share(self, link: Link, entry: SignedPeerEntry) -> SharedConnection:
        """Let all groups use a new connection on which one group's handshake has succeeded.

        ``entry`` is the discovery record that the peer sent in that handshake.
        """
        connection = SharedConnection(link, entry, self._host)
        self._connections[connection.streams] = connection
        other = self.connection_to(link.remote)
        crossed = other is not None and connection.formed_at - other.formed_at < _CROSSING_WINDOW
        if not crossed or link.initiator == (self._node.peer < link.remote):
            self._preferred[link.remote] = connection
        return connection

    def _on_closed(self, connection: SharedConnection) -> None:
        del self._connections[connection.streams]
        peer = connection.streams.link.remote
        if self._preferred.get(peer) is connection:
            del self._preferred[peer]
            for other in self._connections.values():
                if other.streams.link.remote == peer:
                    self._preferred[peer] = other

    def group_ids(self) -> KeysView[bytes]:
        return self._groups.keys()

    def require_room(self, running: int) -> None:
        """Raise `GroupError` if this node, which runs ``running`` groups, cannot join another one.

        The node's discovery entry lists all its groups, and the size of that entry is limited.
        """
        remedy = "close a group, or spread the groups over more nodes"
        if running >= MAX_GROUPS:
            raise GroupError(f"a node can run at most {MAX_GROUPS} groups; {remedy}")
        growth = _GROUP_BYTES * (running + 1 - len(self._listed))
        if len(self._node.entry().raw) + growth > MAX_ENTRY_SIZE:
            raise GroupError(
                f"this node's discovery entry is limited to {MAX_ENTRY_SIZE} bytes, and its tickets "
                f"and tags leave room for only {running} groups; remove tickets, {remedy}"
            )

    def add(self, config: GroupConfig, group: PeeredGroup) -> None:
        """Announce that this node runs a group, and from now on tell the group when its peers change."""
        if self._unwatch is None:
            self._unwatch = self._node.watch(self._on_catalog_changed)
            self._seen = {signed.entry.peer: signed for signed in self._node.peers()}
        self._groups[config.group_id] = config, group
        self._node.badges.add(config.key.lineage)
        if self._pause is None:
            self._publish()

    def remove(self, group_id: Digest) -> None:
        config, _ = self._groups.pop(group_id)
        self._node.badges.remove(config.key.lineage)
        if not self._groups and self._unwatch is not None:
            self._unwatch()
            self._unwatch, self._seen = None, {}
        if self._pause is None or not self._groups:
            self._publish()

    def _publish(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
        self._pause = None
        before, self._listed = self._listed, set(self._groups)
        if removed := before - self._listed:
            self._node.remove_groups(*removed)
        if added := [group for group in self._groups if group not in before]:
            self._node.add_groups(*added)
        if self._groups and (removed or added):
            pause = _PAUSE_PER_GROUP * len(self._groups)
            self._pause = asyncio.get_running_loop().call_later(pause, self._publish)

    def _learn(self, raw: bytes) -> None:
        """Pass an encoded discovery record, which a peer has relayed, to discovery if the record is new.

        Raise `CodecError` if it is invalid.
        """
        peeked = SignedPeerEntry.peek(raw)
        known = self._node.entry_of(peeked.peer)
        if known is None or peeked.is_newer_than(known.entry):
            signed = SignedPeerEntry.decode(raw)
            if peeked.network == self._node.network_id and peeked.peer != self._node.peer:
                self._node.feed(signed)

    def _on_peer_entry(self, signed: SignedPeerEntry) -> None:
        self._node.feed(signed)
        # The catalog may not report it: it refuses entries from a clock that is ahead.
        for config, group in list(self._groups.values()):
            if config.auth:
                group.reconcile()

    def _on_catalog_changed(self) -> None:
        before, self._seen = self._seen, {each.entry.peer: each for each in self._node.peers()}
        changed = [each for peer, each in self._seen.items() if before.get(peer) is not each]
        concerned: set[Digest] = set()
        for signed in changed:
            old = before.get(signed.entry.peer)
            concerned.update(_concerned(old.entry if old else None, signed.entry))
        for peer in before.keys() - self._seen.keys():
            concerned.update(before[peer].entry.groups)
        families = {group[-FAMILY_SIZE:] for group in concerned}
        own = self._node.entry()
        for connection in self._connections.values():
            connection.announce(own)
        for config, group in list(self._groups.values()):
            if config.auth or config.family in families:
                group.reconcile()


def _concerned(old: PeerEntry | None, new: PeerEntry) -> Iterable[Digest]:
    """Return the ids of the groups that are affected by a change of a peer's discovery record."""
    if old is None:
        return new.groups
    if (old.addresses, old.version.start_ms) != (new.addresses, new.version.start_ms):
        return old.groups | new.groups
    return old.groups ^ new.groups
