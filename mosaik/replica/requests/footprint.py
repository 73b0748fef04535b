"""An estimate of the memory that unfinished commands take on the node that has submitted them.

A waiting command is much larger than its encoding. The node also keeps the caller's object, because an
error hands it back, and a future for the call. For a command of 100 bytes, those take four times as much as
the encoding. For a command that consists of many small objects, they can take thirty times as much.

Measuring every command would cost more than replicating it. So whenever a step has been added to the backlog,
`Footprint` measures a few commands of the latest submission, and takes that sample for all commands of the
step. It does so only when a further call arrives, so a caller that awaits each call is never delayed.
Commands finish in their order, so the oldest samples are forgotten as the backlog drains. There is thus at
most one sample for each step of the backlog.

A command may refer to a large object that it does not own, as the row of an ORM refers to its session. A
sample cannot tell that, so its ratio is capped at what the smallest objects really take.

One large command or batch is left out of the estimate. Its caller had it in memory before the call, and it
would otherwise shut out all other callers until it is done.
"""

import gc
from bisect import bisect_left
from collections import deque
from enum import Enum
from itertools import accumulate
from random import Random
from sys import getsizeof
from types import FunctionType, ModuleType
from typing import Final, cast
from weakref import ref

from mosaik.replica.requests.submission import MAX_BATCH_BYTES, MAX_BATCH_COMMANDS, Submission

#: The bytes of a `Submission` with its lists and callbacks, and of the future of a call.
_REQUEST_BYTES: Final = 1024
_FUTURE_BYTES: Final = 200
#: The bytes that each command adds to its encoding in any case: a `bytes` object and the pointers to it.
_COMMAND_BYTES: Final = 64
#: msgspec leaves up to this much room in the buffer of an encoding.
_SLACK: Final = 1.5
#: The most bytes of memory for each encoded byte. An empty list takes that much.
_MAX_RATIO: Final = 64.0
#: The bytes of new commands after which the next sample is taken.
_STEP: Final = 64 * 1024
#: The most commands in a sample.
_SAMPLE: Final = 8
#: The most objects that are measured at each level of a command's nesting, and the most levels.
_WIDTH: Final = 32
_DEPTH: Final = 16
#: Objects that a command only refers to.
_SHARED: Final = (type, Enum, ModuleType, FunctionType, bool, type(None))


class Footprint:
    """Converts the number and the encoded size of commands into bytes of memory.

    Attributes:
        latest: The submission that was accepted last. Its account sets it.
    """

    def __init__(self) -> None:
        self.latest: ref[Submission] | None = None
        self._large: ref[Submission] | None = None
        #: The value of `latest` at the previous estimate.
        self._seen: ref[Submission] | None = None
        #: The encoded bytes of the backlog at the previous estimate, and those added since the last sample.
        self._encoded = self._unsampled = 0
        #: The encoded bytes and the bytes of memory of each step, oldest first, and the sums of both.
        self._samples: Final = deque[tuple[int, int]]()
        self._sampled = self._memory = 0
        #: The bytes of memory for each encoded byte.
        self._ratio = 1.0
        # Fixed positions could always hit the same kind of command, if a producer alternates between kinds.
        self._random = Random(0)  # noqa: S311 - it only draws samples

    def restart(self, submission: Submission) -> None:
        """Begin a new backlog with ``submission``."""
        self.latest, self._ratio, self._encoded, self._unsampled = ref(submission), 1.0, 0, 0

    def estimate(self, count: int, size: int, requests: int) -> int:
        """Return the bytes of memory for ``count`` commands whose encodings have ``size`` bytes in all."""
        latest, large = _unfinished(self.latest), _unfinished(self._large)
        if latest is not None and _is_large(latest) and (large is None or large.size < latest.size):
            self._large, large, latest = self.latest, latest, large
        encoded = size + _COMMAND_BYTES * count
        if large is not None:
            each = large.size / len(large.payloads) + _COMMAND_BYTES
            encoded = max(encoded - int(each * (len(large.payloads) - large.settled)), 0)
        added = max(encoded - self._encoded, 0)
        if self.latest is not self._seen and latest is not None and latest is not large:
            # The backlog need not have grown, because older commands may have finished meanwhile.
            added = max(added, latest.size + _COMMAND_BYTES * len(latest.payloads))
        self._unsampled = min(self._unsampled + added, encoded)
        self._encoded, self._seen = encoded, self.latest
        if encoded < _STEP:
            self._ratio, self._unsampled = 1.0, encoded
        elif self._unsampled >= _STEP and latest is not None and latest is not large:
            memory = int(self._unsampled * min(self._measure(latest), _MAX_RATIO))
            self._samples.append((self._unsampled, memory))
            self._sampled += self._unsampled
            self._memory += memory
            self._unsampled = 0
        while (finished := self._sampled + self._unsampled - encoded) > 0:
            self._forget_oldest(finished)
        if self._sampled:
            self._ratio = self._memory / self._sampled
        return self.convert(0, encoded, requests)

    def _forget_oldest(self, most: int) -> None:
        """Remove the oldest step, or only ``most`` of its encoded bytes."""
        size, memory = self._samples.popleft()
        if size > most:
            rest = memory * (size - most) // size
            self._samples.appendleft((size - most, rest))
            size, memory = most, memory - rest
        self._sampled -= size
        self._memory -= memory

    def convert(self, count: int, size: int, requests: int) -> int:
        """Return the bytes of memory for commands that are like those of the backlog."""
        return int((size + _COMMAND_BYTES * count) * self._ratio) + _REQUEST_BYTES * requests

    def _measure(self, submission: Submission) -> float:
        """Return a submission's bytes of memory per encoded byte. Larger commands are drawn more often."""
        sizes = [len(each) + _COMMAND_BYTES for each in submission.payloads]
        ends = [*accumulate(sizes)]
        ratio = _SLACK + _FUTURE_BYTES * len(submission.futures) / ends[-1]
        draws = min(_SAMPLE, len(submission.commands))
        for draw in range(draws):
            at = bisect_left(ends, ends[-1] * (draw + self._random.random()) / draws)
            ratio += self._deep_size(submission.commands[at]) / sizes[at] / draws
        return ratio

    def _deep_size(self, command: object) -> float:
        """Estimate the bytes of an object and of its parts, level by level. A few parts stand for many."""
        level, weight, total, seen = [command], 1.0, 0.0, set[int]()
        for _ in range(_DEPTH):
            if len(level) > _WIDTH:
                weight *= len(level) / _WIDTH
                level = self._random.sample(level, _WIDTH)
            parts: list[object] = []
            for value in level:
                if not isinstance(value, _SHARED) and id(value) not in seen:
                    seen.add(id(value))
                    total += weight * getsizeof(value)
                    parts += _parts_of(value)
            if not (level := parts):
                break
        return total


def _unfinished(reference: ref[Submission] | None) -> Submission | None:
    submission = None if reference is None else reference()
    return None if submission is None or submission.is_settled else submission


def _is_large(submission: Submission) -> bool:
    return submission.size > MAX_BATCH_BYTES or len(submission.payloads) > MAX_BATCH_COMMANDS


def _parts_of(value: object) -> list[object]:
    if isinstance(value, dict):  # The collector does not list the keys if they are all strings.
        mapping = cast("dict[object, object]", value)
        return [*mapping, *mapping.values()]
    # The buffer behind a view may be much larger than the view, and its owner keeps it in any case.
    return [] if isinstance(value, memoryview) else gc.get_referents(value)
