"""An estimate of the memory that unfinished commands take on the node that has submitted them.

A waiting command is much larger than its encoding. The node also keeps the caller's object, because an
error hands it back, and a future for the call. For a command of 100 bytes, those take four times as much as
the encoding. For a command that consists of many small objects, they can take thirty times as much.

Measuring every command would cost more than replicating it. So `Footprint` measures one command whenever
the backlog has grown by a step, and takes that sample for all commands of the step. A node without a
backlog measures nothing.

One large command or batch is left out of the estimate. Its caller had it in memory before the call, and it
would otherwise shut out all other callers until it is done.
"""

import gc
from enum import Enum
from sys import getsizeof
from types import FunctionType, ModuleType
from typing import Final, cast
from weakref import ref

from mosaik.replica.requests.request import MAX_BATCH_BYTES, MAX_BATCH_COMMANDS, Request

#: The bytes of a `Request` with its lists and callbacks, and of the future of a call.
_REQUEST_BYTES: Final = 1024
_FUTURE_BYTES: Final = 200
#: The bytes that each command adds to its encoding in any case: a `bytes` object and the pointers to it.
_COMMAND_BYTES: Final = 64
#: msgspec leaves up to this much room in the buffer of an encoding.
_SLACK: Final = 1.5
#: The growth of the backlog, in bytes, after which the next command is measured.
_STEP: Final = 64 * 1024
#: The number of objects that one measurement visits, roughly, and the most levels that it descends.
_VISITS: Final = 64
_DEPTH: Final = 16
#: The fewest parts of an object that are measured, so that a small record is measured in full.
_MIN_PARTS: Final = 8
#: Objects that a command only refers to.
_SHARED: Final = (type, Enum, ModuleType, FunctionType, bool, type(None))


class Footprint:
    """Estimates the memory that unfinished commands take, from their number and their encoded size."""

    def __init__(self) -> None:
        #: The encoded bytes of the backlog that the samples cover, and the bytes of memory for each.
        self._sampled = 0
        self._ratio = 1.0
        self._large: ref[Request] | None = None

    def estimate(self, count: int, size: int, requests: int) -> int:
        """Return the bytes of memory for ``count`` commands whose encodings have ``size`` bytes in all."""
        encoded = size + _COMMAND_BYTES * count
        if self._large is not None and (large := self._large()) is not None:
            each = large.size / len(large.payloads) + _COMMAND_BYTES
            encoded = max(encoded - int(each * (len(large.payloads) - large.settled)), 0)
        return int(encoded * self._ratio) + _REQUEST_BYTES * requests

    def add(self, request: Request, count: int, size: int) -> None:
        """Update the estimate for a new request, and measure its first command if a sample is due.

        ``count`` and ``size`` are the number and the encoded bytes of the commands that were already waiting.
        """
        backlog, commands = size + _COMMAND_BYTES * count, len(request.payloads)
        if backlog < self._sampled:
            self._sampled = backlog
        backlog += request.size + _COMMAND_BYTES * commands
        if (growth := backlog - self._sampled) < _STEP:
            return
        encoded = len(request.payloads[0]) + _COMMAND_BYTES
        memory = _SLACK * encoded + _FUTURE_BYTES / commands
        if request.commands:  # The commands of clients arrive encoded.
            memory += _deep_size(request.commands[0], _VISITS, _DEPTH, set())
        self._ratio += (memory / encoded - self._ratio) * growth / backlog
        self._sampled = backlog
        if request.size > MAX_BATCH_BYTES or commands > MAX_BATCH_COMMANDS:
            large = None if self._large is None else self._large()
            if large is None or large.is_settled or large.size < request.size:
                self._large = ref(request)


def _deep_size(value: object, visits: int, depth: int, seen: set[int]) -> float:
    """Estimate the bytes of an object and of everything that it contains.

    If it has many parts, only an evenly spaced sample is measured.
    """
    if isinstance(value, _SHARED) or id(value) in seen:
        return 0
    seen.add(id(value))
    own = getsizeof(value)
    # The collector does not list the keys of a dict if they are all strings.
    mapping = cast("dict[object, object]", value) if isinstance(value, dict) else None
    parts = gc.get_referents(value) if mapping is None else [*mapping, *mapping.values()]
    if not (parts and depth):
        return own
    sample = parts[:: max(1, len(parts) // max(visits, _MIN_PARTS))]
    sizes = [_deep_size(each, visits // len(sample), depth - 1, seen) for each in sample]
    return own + sum(sizes) * len(parts) / len(sample)
