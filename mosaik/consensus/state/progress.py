"""What a leader knows about one member: how far its log agrees, and what is under way to it.

A follower is *probed*, one message at a time, until it confirms where its log joins ours; then entries
are *streamed* to it, a window of messages ahead of their acknowledgements.
"""

from __future__ import annotations

from collections import deque

import msgspec

from mosaik.primitives.hard_state import LogId
from mosaik.primitives.membership import Replica

__all__ = ["Progress", "Removal"]


class Removal(msgspec.Struct):
    """A replica is to go, or was found to be none of the members when that was asked.

    Attributes:
        waiters: who wants to hear of it: tokens of ours, or other members. Empty if the leader itself decided
            to replace a voter that said goodbye.
        proof: index of a no-op that the leader appends for it, 0 before. Who stores that is alive, keeps up
            and has a disk that takes something. Its commit shows that the leader still led, and that nobody
            else has let the replica in again.
    """

    waiters: list[int | Replica]
    proof: int = 0


class Progress(msgspec.Struct):
    """One member, in the eyes of its leader.

    Attributes:
        next: index of the next entry to send.
        match: highest index known to be durable there, and equal.
        streaming: entries are sent ahead of acknowledgements.
        outstanding: the last index of each unacknowledged message, ascending, and its bytes of entries.
        under_way: all those bytes.
        probing: a probe is under way, and nothing has been answered since.
        probed: the last entry that a probe carried, and its bytes of entries; zeros without.
        fetching: first index of entries awaited from our own store; 0 without.
        joint: the entry before ``next`` where memory does not hold it any more, once it was fetched.
        heard: when it last answered in this term.
        confirmed: the newest round it answered.
        caught_up: heartbeats in a row at which it held what our log ended with one earlier.
        sent_commit: the commit index that it was last told.
        uncounted: its tail was damaged in this term, so that its copies may not count before another begins.
        successor: a voter that said goodbye is removed so that this learner can take its place.
    """

    next: int
    heard: float
    match: int = 0
    streaming: bool = False
    outstanding: deque[tuple[int, int]] = msgspec.field(default_factory=deque[tuple[int, int]])
    under_way: int = 0
    probing: bool = False
    probed: tuple[int, int] = (0, 0)
    fetching: int = 0
    joint: LogId | None = None
    confirmed: int = 0
    caught_up: int = 0
    sent_commit: int = 0
    uncounted: bool = False
    successor: bool = False

    def probe(self, following: int) -> None:
        """Starts over at ``following``: its log and ours have to be compared again."""
        self.next = following
        self.streaming = False
        self.probing = False
        self.probed = (0, 0)
        self.outstanding.clear()
        self.under_way = 0

    def sent(self, last: int, size: int) -> bool:
        """Entries up to ``last`` are under way; tells whether more may follow before they are answered."""
        if not self.streaming:
            self.probing = True
            self.probed = (last, size)
            return False
        self.next = last + 1
        self._await(last, size)
        return True

    def _await(self, last: int, size: int) -> None:
        self.outstanding.append((last, size))
        self.under_way += size

    def acknowledge(self, match: int, *, counted: bool) -> bool:
        """It holds everything up to ``match``; tells whether that is news.

        What does not count towards a majority makes room in the window all the same.
        """
        while self.outstanding and self.outstanding[0][0] <= match:
            self.under_way -= self.outstanding.popleft()[1]
        news = counted and match > self.match
        if counted:
            self.match = max(self.match, match)
        if not self.streaming:
            # The logs join, so what the probe carried is there, though perhaps not durable yet.
            self.streaming = True
            last, size = self.probed
            self.next = max(self.next, match + 1, last + 1)
            if last > match:
                self._await(last, size)
        self.probing = False
        return news
