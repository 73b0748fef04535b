"""What a fuzzer runs, and what has to hold for each of its inputs."""

from __future__ import annotations

import resource
import signal
from collections.abc import Callable, Iterable
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, Final, NamedTuple

from mosaik.errors import InternalError, MosaikError
from mosaik.primitives.encoding.codec import Codec

__all__ = ["MAX_INPUT", "HeldFile", "Target", "Wasteful", "examine", "there_and_back"]

#: Bytes of an input, at most.
MAX_INPUT: Final = 16 * 1024
#: Seconds of processor time, and KiB of memory, that one check of one input may take. Far more than any
#: needs: what is looked for grows with a number that the input names.
_SECONDS: Final = 1.0
_MEMORY: Final = 32 * 1024


class Target(NamedTuple):
    """One group of decoders that read the same bytes.

    Attributes:
        seeds: makes valid inputs to begin with.
        checks: each is given every input. It may raise a `MosaikError`, and nothing else.
        modules: which the checks go through, by name: the fuzzer is guided by what it reaches of them.
    """

    seeds: Callable[[], Iterable[bytes]]
    checks: tuple[Callable[[bytes], object], ...]
    modules: tuple[str, ...]


class Wasteful(BaseException):
    """An input took too much time or memory. No decoder may take this for an error in its input."""


def examine(target: Target, data: bytes) -> None:
    """Gives an input to all checks.

    Raises:
        Whatever a check raises that is no error of ours. `Wasteful`.
    """
    signal.signal(signal.SIGVTALRM, _late)
    for check in target.checks:
        before = _peak()
        signal.setitimer(signal.ITIMER_VIRTUAL, _SECONDS)
        try:
            check(data)
        except InternalError:
            raise
        except MosaikError:
            pass
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        if _peak() - before > _MEMORY:
            raise Wasteful(f"it took {_peak() - before} KiB")


def _late(*_: object) -> None:
    raise Wasteful(f"it took more than {_SECONDS:g} s")


def _peak() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def there_and_back(codec: Codec[Any]) -> Callable[[bytes], None]:
    """The check that what a codec decodes is encoded into an equal value."""

    def check(data: bytes) -> None:
        value = codec.decode(data)
        assert codec.decode(codec.encode(value)) == value

    return check


class HeldFile:
    """A file in memory, for what reads files; readable by its owner alone, and gone with the process."""

    def __init__(self) -> None:
        self._file = TemporaryFile(buffering=0, dir="/dev/shm")  # noqa: SIM115 - open to the end

    def holding(self, data: bytes) -> Path:
        """The file, with this content."""
        self._file.truncate(0)
        self._file.seek(0)
        self._file.write(data)
        return Path(f"/proc/self/fd/{self._file.fileno()}")
