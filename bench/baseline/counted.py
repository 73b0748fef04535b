"""A `KeyValue` whose node counts its Python calls, in a file that another process can read."""

from __future__ import annotations

import mmap
import os
import sys
import threading
from pathlib import Path
from types import FrameType
from typing import Final

from mosaik.machines import KeyValue

__all__ = ["COUNTERS", "DIRECTORY", "key_value", "read"]

#: The environment variable that names the directory of the files.
DIRECTORY: Final = "MOSAIK_BENCH_COUNTERS"
COUNTERS: Final = ("Python calls", "consensus steps", "TLS writes")
_POSITIONS: Final = {"Consensus.step": 1, "SSLObject.write": 2}


def key_value() -> KeyValue:
    """Start counting in this thread and in all later ones, and return a new machine."""
    path = Path(os.environ[DIRECTORY], f"{os.getpid()}.counters")
    path.write_bytes(bytes(8 * len(COUNTERS)))
    with path.open("r+b") as file:
        counters = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")

    def count(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            counters[0] += 1
            if position := _POSITIONS.get(frame.f_code.co_qualname):
                counters[position] += 1

    threading.setprofile(count)
    sys.setprofile(count)
    return KeyValue()


def read(directory: Path, pid: int) -> list[int]:
    """Return the `COUNTERS` of a node."""
    return list(memoryview((directory / f"{pid}.counters").read_bytes()).cast("Q"))
