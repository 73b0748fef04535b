"""Commands that other members forwarded to this node, on their way into the leader's log."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from mosaik.consensus import Accepted, Refused
from mosaik.errors import CodecError
from mosaik.groups.bonds.bond import Bond
from mosaik.groups.bonds.wire import Forward, ForwardAccepted, ForwardRefused
from mosaik.groups.runtime.proposals import LeaderTerm

__all__ = ["ForwardQueue"]

#: Commands that are sealed in one turn of the event loop, so that sealing does not stall it.
_COMMANDS_PER_TURN: Final = 512
#: And bytes of them.
_BYTES_PER_TURN: Final = 1024 * 1024
#: Commands that may wait here, and bytes. Members limit themselves far below; who does not is refused.
_MAX_QUEUED_COMMANDS: Final = 256 * 1024
_MAX_QUEUED_BYTES: Final = 256 * 1024 * 1024


class _Arrival(NamedTuple):
    bond: Bond
    forward: Forward
    size: int


class ForwardQueue:
    """Forwarded commands, in the order of their arrival.

    Args:
        check: raises `CodecError` for what no machine can read: in the log it would end every replica.
    """

    def __init__(self, check: Callable[[bytes], None]) -> None:
        self._check = check
        self._queue: deque[_Arrival] = deque()
        self._commands = 0
        self._bytes = 0

    @property
    def has_queued(self) -> bool:
        return bool(self._queue)

    def add(self, bond: Bond, forward: Forward) -> None:
        """Takes what a member forwarded."""
        size = sum(map(len, forward.payloads))
        commands = self._commands + len(forward.payloads)
        if commands > _MAX_QUEUED_COMMANDS or self._bytes + size > _MAX_QUEUED_BYTES:
            bond.send(ForwardRefused(forward.token, "the leader has too much to do"))
            return
        self._queue.append(_Arrival(bond, forward, size))
        self._commands, self._bytes = commands, self._bytes + size

    def admit(self, leading: LeaderTerm | None) -> list[tuple[Bond, Forward]]:
        """What this node may append in this turn; the rest of it is refused, or waits.

        Args:
            leading: what this node leads at this moment; None when it does not lead, or cannot write.
        """
        admitted: list[tuple[Bond, Forward]] = []
        count = admitted_bytes = 0
        current = (leading.cluster_id, leading.term) if leading is not None else None
        while self._queue:
            bond, forward, size = self._queue[0]
            full = (
                count + len(forward.payloads) > _COMMANDS_PER_TURN
                or admitted_bytes + size > _BYTES_PER_TURN
            )
            if admitted and full:
                break
            self._queue.popleft()
            self._commands -= len(forward.payloads)
            self._bytes -= size
            # Who forwards names the term that it knows us to lead. Taking commands in another term
            # could take a later batch where an earlier one was refused, and break the caller's order.
            # In another history it would do what the caller was told is certainly not done.
            if (forward.cluster_id, forward.term) != current:
                reason = "this node does not lead that term, or cannot write"
                bond.send(ForwardRefused(forward.token, reason, retry=True))
            elif not bond.is_terminated and self._validate(bond, forward):
                admitted.append((bond, forward))
                count += len(forward.payloads)
                admitted_bytes += size
        return admitted

    def _validate(self, bond: Bond, forward: Forward) -> bool:
        try:
            for payload in forward.payloads:
                self._check(payload)
        except CodecError as error:
            bond.send(ForwardRefused(forward.token, f"{error!s:.200}"))
            return False
        return True

    @staticmethod
    def reply(bond: Bond, token: int, answer: Accepted | Refused) -> None:
        """Tells the member what became of its commands."""
        if isinstance(answer, Accepted):
            bond.send(ForwardAccepted(token, answer.first, answer.term))
        else:
            bond.send(ForwardRefused(token, answer.reason, retry=True))
