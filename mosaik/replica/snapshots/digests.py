"""Compares digests of the members' states, to detect a machine that is not deterministic.

Theory of operation
-------------------
A snapshot's chunks are hashed while they are written (see `StateMachine.state_digest`), and the digest is
sent to every member. Two digests are compared only if they are of the same log entry and come from the same
versions of the machine and of mosaik. Every difference is reported. A member is
*outvoted* if a majority of the voters, and at least two, have one digest and it has another. Each member
judges only itself; see `mosaik.replica.fence`.

Snapshot policies are local, so the members must be brought to take snapshots at the same index. When the
leader's snapshot is due, it announces its commit index as a *snapshot point*. No member has applied more
when the message arrives, because it would have learned a higher commit index later on the same bond. Each
member applies up to the point and captures its state there, unless its own policy asks for fewer snapshots
than the leader's. A member whose own snapshot is due waits briefly for a point.

A group with few writes may never take a snapshot. The leader therefore also announces a periodic check, which
is a point at which every member hashes its state without writing it.

All of this is best effort. A member that is busy or disconnected at a point is compared at a later one.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable
from typing import Any, Final

from mosaik._util.commands import for_group
from mosaik._util.logging import get_logger
from mosaik._version import __version__
from mosaik.consensus import View
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.ids import Digest, PeerId
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.bonds.wire import SnapshotPoint, StateDigest
from mosaik.replica.port import CorePort
from mosaik.replica.snapshots.policy import SnapshotPolicy
from mosaik.state_machine.protocol.state_machine import Hasher, StateMachine

log = get_logger("mosaik.groups")

#: Seconds for which a due snapshot waits for a snapshot point.
_POINT_TIMEOUT: Final = 1.0
#: The number of digests that are kept of each member. Members finish a snapshot at different times.
_KEPT: Final = 4
#: Seconds between two checks, and between two checks of a state that all members have confirmed.
CHECK_INTERVAL: Final = 60.0
_IDLE_INTERVAL: Final = 600.0
#: The pause after a check lasts at least this many times as long as the check.
_PAUSE_FACTOR: Final = 100


def _remember(digests: deque[StateDigest], new: StateDigest) -> None:
    """Add a member's state digest. It replaces one for the same entry, so that no member counts twice."""
    for old in [each for each in digests if each.last == new.last]:
        digests.remove(old)
    digests.append(new)


class StateDigests:
    """Compares this member's state with the other members' states, by digests taken at agreed log indices.

    Attributes:
        point: The next agreed index, or None. No later entry may be applied until `pass_point`.
        is_check: True if the state is only hashed at ``point``, and no snapshot is written.
        diverged: For each peer whose state differed in the last comparison, the index of that
            comparison.
        on_outvoted: Called with the index at which a majority of the voters had another state than
            this member.
    """

    def __init__(
        self, port: CorePort, machine: StateMachine[Any, Any, Any], policy: SnapshotPolicy
    ) -> None:
        self._port = port
        self._machine = machine
        self._policy = policy
        self._is_supported = machine.supports_snapshots and machine.state_digest() is not None
        self._code = Digest(f"mosaik {__version__}, machine {machine.version}")
        self._loop = asyncio.get_running_loop()
        self.point: int | None = None
        self.is_check = False
        self.on_outvoted: Callable[[int], None] = lambda _: None
        self._check_timer: asyncio.TimerHandle | None = None
        self._checked_at = self._paused_until = self._loop.time()
        self.diverged: Final[dict[PeerId, int]] = {}
        #: Runs while a due snapshot waits for a point.
        self._timer: asyncio.TimerHandle | None = None
        self._has_timed_out = False
        self._own: deque[StateDigest] = deque(maxlen=_KEPT)
        self._received: dict[PeerId, deque[StateDigest]] = {}

    def _peers(self) -> list[Bond]:
        """Return the connections to the other members, or none if the machine's state cannot be hashed."""
        return list(self._port.bonds) if self._is_supported else []

    def start_checks(self) -> None:
        if self._is_supported:
            self._check_timer = self._loop.call_later(CHECK_INTERVAL, self._announce_check)

    def stop_checks(self) -> None:
        if self._check_timer is not None:
            self._check_timer.cancel()

    def pause_checks(self, seconds_spent: float) -> None:
        self._paused_until = self._loop.time() + _PAUSE_FACTOR * seconds_spent

    def _announce_check(self) -> None:
        self.start_checks()
        view, peers, now = self._port.view, self._peers(), self._loop.time()
        if view is None or not (view.is_leader and peers) or self.point is not None:
            return
        is_idle = now < self._checked_at + _IDLE_INTERVAL and self._is_confirmed(view.commit_index)
        if is_idle or now < self._paused_until:
            return
        self._checked_at = now
        point = SnapshotPoint(view.commit_index, entries=1, size=1, is_check=True)
        self._on_point(point)
        for bond in peers:
            bond.send(point)

    def _is_confirmed(self, index: int) -> bool:
        """Return True if every connected member has sent the same state digest for ``index`` as this one."""
        if not self._own or self._own[-1].last.index != index:
            return False
        return all(self._own[-1] in self._received.get(it.remote, ()) for it in self._peers())

    def wait_for_point(self, view: View) -> bool:
        """Return True if a snapshot that is due should wait until the members agree on an index for it.

        On the leader, this also announces that index.
        """
        if self._timer is None and (peers := self._peers()):
            self._timer = self._loop.call_later(_POINT_TIMEOUT, self._on_timeout)
            if view.is_leader:
                self.point, policy = view.commit_index, self._policy
                self.is_check = False
                for bond in peers:
                    bond.send(SnapshotPoint(self.point, policy.entries, policy.size))
        return self._timer is not None and not self._has_timed_out

    def _on_timeout(self) -> None:
        self._has_timed_out = True
        self._port.wake()

    def stop_waiting(self) -> None:
        """Stop waiting for the members to agree on a snapshot's index.

        The snapshot is being taken, or is no longer due.
        """
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._has_timed_out = None, False

    def pass_point(self, point: int) -> None:
        if self.point == point:
            self.point = None
            self._port.wake()

    def limit(self, index: int) -> int:
        """Return how far the committed entries up to ``index`` may be applied now.

        Applying pauses at the index at which the members have agreed to compare their states.
        """
        return index if self.point is None else min(index, self.point)

    def _on_point(self, point: SnapshotPoint) -> None:
        policy = self._policy
        is_wanted = policy.enabled and policy.entries <= point.entries and policy.size <= point.size
        if self._is_supported and (is_wanted or point.is_check):
            self.is_check = point.is_check
            self.point = point.index
            self._port.wake()

    def hasher(self) -> Hasher | None:
        """Return the hasher for a new snapshot, or None if there is no member to compare it with."""
        return self._machine.state_digest() if self._peers() else None

    def publish(self, last: LogId, digest: bytes) -> None:
        """Send the digest of this node's state after the entry ``last`` to the peers, and compare theirs."""
        if self._port.fenced.value:
            return  # It must not help to outvote another member.
        own = StateDigest(last, self._code, Digest.hash(digest))
        _remember(self._own, own)
        for bond in self._peers():
            bond.send(own)
        for peer, digests in self._received.items():
            for theirs in digests:
                self._compare(own, peer, theirs)
        self._judge(own)

    def on_message(self, bond: Bond, message: SnapshotPoint | StateDigest) -> None:
        if isinstance(message, SnapshotPoint):
            self._on_point(message)
            return
        _remember(self._received.setdefault(bond.remote, deque(maxlen=_KEPT)), message)
        for own in self._own:
            self._compare(own, bond.remote, message)
            if own.last == message.last:
                self._judge(own)

    def on_state_replaced(self) -> None:
        """Forget this node's digests, because they describe a state that has been reset or restored."""
        self._own.clear()

    def on_unbonded(self, bond: Bond) -> None:
        """Forget a peer's digests. It may return with a rebuilt state."""
        self._received.pop(bond.remote, None)

    def _judge(self, own: StateDigest) -> None:
        if self._is_outvoted(own):
            self.on_outvoted(own.last.index)

    def _is_outvoted(self, own: StateDigest) -> bool:
        view = self._port.view
        voters = view.configuration.voters if view is not None else ()
        against = Counter(
            theirs.digest
            for peer in {PeerId.from_bytes(voter.peer) for voter in voters}
            for theirs in self._received.get(peer, ())
            if (theirs.last, theirs.code) == (own.last, own.code)
        )
        del against[own.digest]
        # A sole voter against a learner does not show which of them is wrong.
        return max(against.values(), default=0) > max(len(voters) // 2, 1)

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
            "its state was changed outside apply(). Fix that, then run %s on the "
            "member whose state is wrong",
            self._port.name,
            self._port.peer.short,
            peer.short,
            index,
            type(self._machine).__name__,
            for_group("`mosaik log reset`", self._port.config.group_id),
        )
