"""The comparison of the members' states at snapshots, which detects a machine that is not deterministic.

Theory of operation
-------------------
A snapshot's chunks are hashed while they are written (see `StateMachine.state_digest`), and the digest is
sent to every member. Two digests are compared only if they are of the same log entry and come from the same
versions of the machine and of mosaik. A difference is reported, but stops no member: the digests do not
show which state is right.

Snapshot policies are local, so the members must be brought to take snapshots at the same index. When the
leader's snapshot is due, it announces its commit index as a *snapshot point*. No member has applied more
when the message arrives, because it would have learned a higher commit index later on the same bond. Each
member applies up to the point and captures its state there, unless its own policy asks for fewer snapshots
than the leader's. A member whose own snapshot is due waits briefly for a point.

All of this is best effort. A member that is busy or disconnected at a point is compared at a later one.
"""

import asyncio
import logging
from collections import deque
from typing import Any, Final

from mosaik._version import __version__
from mosaik.consensus import View
from mosaik.groups.bonds.bond import Bond
from mosaik.groups.bonds.wire import SnapshotPoint, StateDigest
from mosaik.groups.runtime.port import CorePort
from mosaik.groups.runtime.snapshots.policy import SnapshotPolicy
from mosaik.machines.state_machine import Hasher, StateMachine
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.ids import Digest, PeerId

log = logging.getLogger("mosaik.groups")

#: Seconds for which a due snapshot waits for a snapshot point.
_POINT_TIMEOUT: Final = 1.0
#: The number of digests that are kept of each member. Members finish a snapshot at different times.
_KEPT: Final = 4


class StateDigests:
    """The snapshot points and state digests of one group on this node.

    Nothing beyond the index ``point``, if set, may be applied until `pass_point`. ``diverged`` has the
    index of the last comparison for each peer whose state differed in it.
    """

    def __init__(
        self, port: CorePort, machine: StateMachine[Any, Any, Any], policy: SnapshotPolicy
    ) -> None:
        self._port = port
        self._machine = machine
        self._policy = policy
        self._is_supported = machine.supports_snapshots and machine.state_digest() is not None
        self._code = Digest(f"mosaik {__version__}, machine {machine.version}")
        self.point: int | None = None
        self.diverged: Final[dict[PeerId, int]] = {}
        #: Runs while a due snapshot waits for a point.
        self._timer: asyncio.TimerHandle | None = None
        self._has_timed_out = False
        self._own: deque[StateDigest] = deque(maxlen=_KEPT)
        self._received: dict[PeerId, deque[StateDigest]] = {}

    def _peers(self) -> list[Bond]:
        """Return the bonds with the members whose states can be compared with this one."""
        return list(self._port.bonds) if self._is_supported else []

    def wait_for_point(self, view: View) -> bool:
        """Return True if a snapshot that has become due should wait. The leader announces the point."""
        if self._timer is None and (peers := self._peers()):
            self._timer = asyncio.get_running_loop().call_later(_POINT_TIMEOUT, self._on_timeout)
            if view.is_leader:
                self.point, policy = view.commit_index, self._policy
                for bond in peers:
                    bond.send(SnapshotPoint(self.point, policy.entries, policy.size))
        return self._timer is not None and not self._has_timed_out

    def _on_timeout(self) -> None:
        self._has_timed_out = True
        self._port.wake()

    def stop_waiting(self) -> None:
        """End the wait of a due snapshot, because it is being taken or is no longer due."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._has_timed_out = None, False

    def pass_point(self, point: int) -> None:
        if self.point == point:
            self.point = None
            self._port.wake()

    def limit(self, index: int) -> int:
        """Return how far the committed entries up to ``index`` may be applied now."""
        return index if self.point is None else min(index, self.point)

    def _on_point(self, point: SnapshotPoint) -> None:
        policy = self._policy
        is_wanted = policy.enabled and policy.entries <= point.entries and policy.size <= point.size
        if self._is_supported and is_wanted:
            self.point = point.index
            self._port.wake()

    def hasher(self) -> Hasher | None:
        """Return the hasher for a new snapshot, or None if there is no member to compare it with."""
        return self._machine.state_digest() if self._peers() else None

    def publish(self, last: LogId, digest: bytes) -> None:
        """Send and compare the digest of this node's state after the entry ``last``."""
        own = StateDigest(last, self._code, Digest.hash(digest))
        self._own.append(own)
        for bond in self._peers():
            bond.send(own)
        for peer, digests in self._received.items():
            for theirs in digests:
                self._compare(own, peer, theirs)

    def on_message(self, bond: Bond, message: SnapshotPoint | StateDigest) -> None:
        if isinstance(message, SnapshotPoint):
            self._on_point(message)
            return
        self._received.setdefault(bond.remote, deque(maxlen=_KEPT)).append(message)
        for own in self._own:
            self._compare(own, bond.remote, message)

    def on_unbonded(self, bond: Bond) -> None:
        """Forget a peer's digests. It may return with a rebuilt state."""
        self._received.pop(bond.remote, None)

    def _compare(self, own: StateDigest, peer: PeerId, theirs: StateDigest) -> None:
        if own.last != theirs.last or own.code != theirs.code:
            return
        index = own.last.index
        if own.digest == theirs.digest:
            log.debug(
                "%s: the state at index %d equals that of %s", self._port.name, index, peer.short
            )
            self.diverged.pop(peer, None)
            return
        self.diverged[peer] = index
        log.error(
            "%s: the states of %s (this node) and %s differ at index %d. %s is not deterministic, or "
            "its state was changed outside apply(). Fix that, then run `mosaik log reset` on the "
            "member whose state is wrong",
            self._port.name,
            self._port.peer.short,
            peer.short,
            index,
            type(self._machine).__name__,
        )
