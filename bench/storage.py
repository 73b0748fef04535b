"""Durable appends and sequential reads on every backend, compared with a bare file.

The bare file receives the same bytes with one ``write`` and one ``fdatasync`` per batch, which is
the least that a durable store must do. Entries are sealed beforehand, because the leader seals them
once and every node only stores them. The stores are created in ``TMPDIR``.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from mosaik._system.syncs import sync_data
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.run import Entries, join_runs, seal_runs
from mosaik.storage import LogIdentity, list_backends, open_storage

__all__ = ["run"]

#: The number of batches per run, by entries per batch.
SIZES: Final = {1: 2000, 64: 400, 1024: 60}
#: The payload of every entry: the size of a small command.
PAYLOAD: Final = b"x" * 128
BASELINE: Final = "bare file"
PEER: Final = bytes(range(32))
IDENTITY: Final = LogIdentity(group=b"g" * 32, peer=PEER, key=b"k" * 32)
#: Bytes requested per read.
SLICE: Final = 256 * 1024

Batches = Sequence[Entries[Any]]


class BareFile:
    """The baseline for a durable append: one ``write`` and one ``fdatasync`` per batch."""

    def __init__(self, path: Path) -> None:
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)

    def append(self, blob: bytes) -> None:
        """Write the bytes and sync them."""
        os.write(self._descriptor, blob)
        sync_data(self._descriptor)

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)


def sealed_batches(size: int) -> Iterator[Entries[Any]]:
    """Yield consecutive batches of ``size`` entries endlessly, from index 1, as a leader seals them."""
    index, previous = 1, 0
    while True:
        runs = seal_runs(EntryKind.COMMAND, index, 1, 0, [PAYLOAD] * size, previous)
        index, previous = index + size, runs[-1].checksums[-1]
        yield Entries(runs)


class Rates(NamedTuple):
    """Entries per second."""

    append: float
    read: float


def run(*, runs: int) -> str:
    """Measure each backend in turn, ``runs`` times, and return a Markdown table."""
    backends = [b for b in list_backends() if not (b.wraps or b.remote or b.delegates)]
    contestants: dict[str, Callable[[Path, Batches], Rates]] = {BASELINE: _file}
    contestants |= {each.scheme: _store(each.scheme) for each in backends if each.importable}
    samples: dict[tuple[int, str], list[Rates]] = {}
    for size, count in SIZES.items():
        batches = _batches(size, count)
        for number in range(runs):
            for name, measure in contestants.items():
                with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory:
                    samples.setdefault((size, name), []).append(measure(Path(directory), batches))
            sys.stderr.write(f"run {number + 1}/{runs}: storage, batch size {size}\n")
    names = [*contestants, *(each.scheme for each in backends if not each.importable)]
    return _table(names, samples)


def _batches(size: int, count: int) -> Batches:
    return list(islice(sealed_batches(size), count))


def _file(directory: Path, batches: Batches) -> Rates:
    path = directory / "log"
    blobs = [join_runs(batch.runs) for batch in batches]
    entries = sum(map(len, batches))
    bare = BareFile(path)
    started = time.perf_counter()
    for blob in blobs:
        bare.append(blob)
    append = entries / (time.perf_counter() - started)
    bare.close()
    started = time.perf_counter()
    with path.open("rb") as file:
        while file.read(SLICE):
            pass
    return Rates(append, entries / (time.perf_counter() - started))


def _store(scheme: str) -> Callable[[Path, Batches], Rates]:
    def measure(directory: Path, batches: Batches) -> Rates:
        entries = sum(map(len, batches))
        store = open_storage(scheme, peer=PEER, data_dir=directory)
        log = store.log(IDENTITY)
        started = time.perf_counter()
        for batch in batches:
            log.append(batch)
        append = entries / (time.perf_counter() - started)
        started, index = time.perf_counter(), 1
        while chunk := log.get_range(index, entries, limit=SLICE):
            index += len(chunk)
        read = entries / (time.perf_counter() - started)
        store.close()
        assert index == entries + 1, "everything was read"
        return Rates(append, read)

    return measure


def _table(names: Sequence[str], samples: dict[tuple[int, str], list[Rates]]) -> str:
    lines = [
        (
            "| store | batch size | appended/s (median, range) | vs bare file | read/s | "
            "sync | payload |"
        ),
        "|---|---|---|---|---|---|---|",
    ]
    for size in SIZES:
        baseline = median(rates.append for rates in samples[size, BASELINE])
        for name in names:
            rates = samples.get((size, name))
            if rates is None:
                lines.append(f"| {name} | {size} | not run: its driver is missing | | | | |")
                continue
            appended = [each.append for each in rates]
            rate = median(appended)
            spread = f"{rate:,.0f} ({min(appended):,.0f}-{max(appended):,.0f})"
            sync = {"memory": "none", BASELINE: "one fdatasync per batch"}.get(name, "every batch")
            read = (
                "unverified bytes" if name == BASELINE else f"{median(r.read for r in rates):,.0f}"
            )
            lines.append(
                f"| {name} | {size} | {spread} | {rate / baseline:.2f} | {read} | {sync} | 128 B, sealed |"
            )
    return "\n".join(lines)
