"""The definition of a fuzz target, and the properties that must hold for every input."""

import resource
import signal
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from tempfile import NamedTemporaryFile, TemporaryFile
from typing import Any, Final, NamedTuple

from mosaik.encoding.codec import Codec
from mosaik.errors import InternalError, MosaikError

__all__ = ["MAX_INPUT", "MemoryFile", "Target", "LimitExceeded", "check_input", "round_trip"]

#: Maximum size of an input, in bytes.
MAX_INPUT: Final = 16 * 1024
#: CPU seconds and KiB of memory allowed per check and input. The limits are generous, because they
#: only need to catch costs that grow with a number in the input.
_SECONDS: Final = 1.0
_MEMORY: Final = 32 * 1024


class Target(NamedTuple):
    """A set of decoders that read the same bytes.

    Attributes:
        seeds: Returns valid inputs to start from.
        checks: Each is called with every input, and may raise only `MosaikError`.
        modules: The modules whose coverage guides the fuzzer.
    """

    seeds: Callable[[], Iterable[bytes]]
    checks: tuple[Callable[[bytes], object], ...]
    modules: tuple[str, ...]


class LimitExceeded(BaseException):
    """An input took too much time or memory. It is a BaseException so that decoders do not catch it."""


def check_input(target: Target, data: bytes) -> None:
    """Run all of a target's checks on an input.

    Raises:
        LimitExceeded: A check took too much time or memory.
        Exception: A check raised `InternalError`, or anything other than a `MosaikError`.
    """
    signal.signal(signal.SIGVTALRM, _on_alarm)
    for check in target.checks:
        before = _peak_memory()
        signal.setitimer(signal.ITIMER_VIRTUAL, _SECONDS)
        try:
            check(data)
        except InternalError:
            raise
        except MosaikError:
            pass
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        if _peak_memory() - before > _MEMORY:
            raise LimitExceeded(f"it took {_peak_memory() - before} KiB")


def _on_alarm(*_: object) -> None:
    raise LimitExceeded(f"it took more than {_SECONDS:g} s")


def _peak_memory() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def round_trip(codec: Codec[Any]) -> Callable[[bytes], None]:
    """Return a check that a decoded value survives being encoded and decoded again."""

    def check(data: bytes) -> None:
        value = codec.decode(data)
        assert codec.decode(codec.encode(value)) == value

    return check


class MemoryFile:
    """A private file, for decoders that take a path. On Linux it is anonymous and in memory."""

    def __init__(self) -> None:
        if sys.platform == "linux":
            self._file = TemporaryFile(buffering=0, dir="/dev/shm")  # noqa: SIM115 - open to the end
            self._path = Path(f"/proc/self/fd/{self._file.fileno()}")
        else:
            self._file = NamedTemporaryFile(buffering=0)  # noqa: SIM115 - open to the end
            self._path = Path(self._file.name)

    def with_content(self, data: bytes) -> Path:
        """Replace the file's content, and return its path."""
        self._file.truncate(0)
        self._file.seek(0)
        self._file.write(data)
        return self._path
