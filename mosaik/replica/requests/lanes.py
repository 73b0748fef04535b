"""The turns that the sources of commands take, so that a busy one cannot starve the others.

Each source has a *lane*, which keeps the order of its submissions. In its turn, a lane sends one *portion*. A
round of turns fills a quarter of the window, so a source with one command waits for little more than the
commands that are already in flight. A lane that has sent more than a portion, such as a batch that must not
be split, leaves out as many turns.

One more lane, ``front``, goes before all others. It holds the submissions that came back from the leader, in
their old order, and those that clients submitted together while nobody had to wait. All of them are older
than anything that their sources have in a lane.
"""

from collections import OrderedDict, deque
from collections.abc import Hashable, Iterable
from typing import Final

from mosaik._util.pace import Pace
from mosaik.replica.requests.submission import (
    MAX_BATCH_BYTES,
    MAX_BATCH_COMMANDS,
    SHARED,
    Submission,
)


class Lane(deque[Submission]):
    """The waiting submissions of one source. ``used`` is the number of turns that it has used up."""

    source: Hashable = SHARED
    used = 0.0


class Lanes:
    """The lanes of the sources that share one window, which is ``pace``.

    Attributes:
        by_source: The lanes that are not empty, in the order of their turns.
        count: The number of waiting commands.
        in_flight: The number of commands that were sent and are not applied yet.
    """

    def __init__(self) -> None:
        self.pace: Final = Pace()
        self.front = Lane()
        self.by_source: Final[OrderedDict[Hashable, Lane]] = OrderedDict()
        self.count = self.in_flight = 0

    def requests(self) -> list[Submission]:
        return [
            submission for lane in (self.front, *self.by_source.values()) for submission in lane
        ]

    def append(self, submission: Submission) -> None:
        if not self.count:
            self.pace.expire()
        lane = self.front if submission.source is SHARED else self.by_source.get(submission.source)
        if lane is None:
            lane = self.by_source[submission.source] = Lane()
            lane.source = submission.source
        lane.append(submission)
        self.count += len(submission.payloads)

    def put_back(self, submissions: Iterable[Submission]) -> None:
        """Put submissions that were sent before the waiting ones, in the given order."""
        # The rest of a submission that was sent in part is still at the start of its lane.
        heads = {lane[0] for lane in self.by_source.values()}
        self.front = Lane(
            each for each in dict.fromkeys((*submissions, *self.front)) if each not in heads
        )

    def current(self) -> Lane | None:
        """Return the lane whose turn it is. A paused submission holds up only its own lane."""
        if self.front:
            return self.front
        while True:
            for lane in self.by_source.values():
                if lane[0].is_withdrawn or not lane[0].is_paused:
                    break
            else:
                return None
            if lane.used < 1:
                return lane
            lane.used -= 1
            self.by_source.move_to_end(lane.source)

    def portion(self) -> int:
        """Return the most commands that a lane sends in one turn."""
        if len(self.by_source) < 2 or self.front:
            return MAX_BATCH_COMMANDS
        return min(self.pace.limit // (4 * len(self.by_source)) or 1, MAX_BATCH_COMMANDS)

    def charge(self, lane: Lane, count: int, size: int) -> None:
        """Note that ``count`` commands of ``size`` bytes were taken from a lane, while others waited."""
        lane.used += max(count / self.portion(), size / MAX_BATCH_BYTES)

    def pop(self, lane: Lane) -> None:
        lane.popleft()
        if not lane and lane is not self.front:
            del self.by_source[lane.source]

    def remove(self, lane: Lane, submissions: set[Submission]) -> None:
        kept = [each for each in lane if each not in submissions]
        lane.clear()
        lane.extend(kept)
        if not lane and lane is not self.front:
            del self.by_source[lane.source]

    def clear(self) -> None:
        self.front.clear()
        self.by_source.clear()
        self.count = 0
