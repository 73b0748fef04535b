"""The writes and reads that the storage benchmark times, on a store or on a plain file as the baseline.

The stores are measured in short turns. Entries are encoded and checksummed (sealed) outside the measured
time, because the leader does that once and every node only stores the result. Their commands are random, so
that compression gains nothing.
"""

import os
from abc import ABC, abstractmethod
from array import array
from io import FileIO
from statistics import median
from time import perf_counter
from typing import Any, Final

from mosaik._system.syncs import sync_data
from mosaik.admin.bench.results import Measurement, Turn
from mosaik.encoding.digest import DIGEST_SIZE
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.run import Entries, join_runs, seal_runs
from mosaik.storage.contract import Capability, LogIdentity
from mosaik.storage.framework.pool import Store

COMMAND_BYTES: Final = 128
BATCH_ENTRIES: Final = 64
#: The most commits of a single entry, and of a batch, in one turn.
_SINGLES: Final = 100
_BATCHES: Final = 50
#: A log is pruned at this length, which limits the space that the benchmark needs.
_MAX_ENTRIES: Final = 100_000
_READ_BYTES: Final = 256 * 1024


class Workload(ABC):
    """Appends entries to one log in each turn of the benchmark, and records how long that takes."""

    def __init__(self, name: str, *, power_safe: bool) -> None:
        self._name = name
        self._power_safe = power_safe
        self._last_index = 0
        self._last_checksum = 0
        self._pruned_index = 0
        self._bytes_per_entry: float | None = None
        self._latencies_ms = array("d")
        self._turns: list[Turn] = []

    def take_turn(self, seconds: float) -> None:
        """Commit single entries, commit batches, and read both back, in at most about ``seconds``."""
        first = self._last_index + 1
        singles_ms = [1000 * each for each in self._commit(1, _SINGLES, seconds / 3)]
        batches = self._commit(BATCH_ENTRIES, _BATCHES, seconds / 3)
        batch_rate = BATCH_ENTRIES * len(batches) / sum(batches)
        self._latencies_ms.extend(singles_ms)
        self._turns.append(Turn(median(singles_ms), batch_rate, self._read_rate(first)))
        if self._last_index - self._pruned_index >= _MAX_ENTRIES:
            self._measure_space()
            self._prune()
            self._pruned_index = self._last_index

    def result(self) -> Measurement:
        """Return the measurements over all turns. `take_turn` must have been called at least once."""
        self._measure_space()
        latencies = sorted(self._latencies_ms)
        reads = [turn.read_per_second for turn in self._turns if turn.read_per_second]
        return Measurement(
            name=self._name,
            power_safe=self._power_safe,
            commit_p50_ms=median(latencies),
            commit_p99_ms=latencies[len(latencies) * 99 // 100],
            batched_per_second=median(turn.batched_per_second for turn in self._turns),
            read_per_second=median(reads) if reads else None,
            bytes_per_entry=self._bytes_per_entry,
            turns=self._turns,
        )

    def _commit(self, size: int, count: int, seconds: float) -> list[float]:
        """Commit up to ``count`` batches of ``size`` entries, and return the seconds of each."""
        deadline = perf_counter() + seconds
        durations: list[float] = []
        for _ in range(count):
            entries = self._next_entries(size)
            started = perf_counter()
            self._append(entries)
            ended = perf_counter()
            durations.append(ended - started)
            if ended >= deadline:
                break
        return durations

    def _next_entries(self, count: int) -> Entries[Any]:
        commands = [os.urandom(COMMAND_BYTES) for _ in range(count)]
        first = self._last_index + 1
        runs = seal_runs(EntryKind.COMMAND, first, 1, 0, commands, self._last_checksum)
        self._last_index += count
        self._last_checksum = runs[-1].checksums[-1]
        return Entries(runs)

    def _measure_space(self) -> None:
        # After a prune, the size would include free space.
        if not self._pruned_index and (size := self._size()) is not None:
            self._bytes_per_entry = size / self._last_index

    @abstractmethod
    def _append(self, entries: Entries[Any]) -> None: ...

    @abstractmethod
    def _read_rate(self, first: int) -> float | None: ...

    @abstractmethod
    def _size(self) -> int | None: ...

    @abstractmethod
    def _prune(self) -> None: ...


class StoreWorkload(Workload):
    """The workload on a new log of an open store."""

    def __init__(self, name: str, store: Store, peer: bytes) -> None:
        super().__init__(name, power_safe=Capability.POWER_SAFE in store.describe().capabilities)
        group = os.urandom(DIGEST_SIZE)
        self._store = store
        self._log = store.log(LogIdentity(group=group, peer=peer, key=group))

    def _append(self, entries: Entries[Any]) -> None:
        self._log.append(entries)

    def _read_rate(self, first: int) -> float:
        started = perf_counter()
        index = first
        while entries := self._log.get_range(index, self._last_index, limit=_READ_BYTES):
            index += len(entries)
        return (index - first) / (perf_counter() - started)

    def _size(self) -> int | None:
        return self._store.shared.size()

    def _prune(self) -> None:
        self._log.prune_prefix(self._last_index)


class FileWorkload(Workload):
    """The baseline: writes the same bytes as a store to a plain file, with one write and sync per commit."""

    def __init__(self, file: FileIO) -> None:
        super().__init__("bare file", power_safe=True)
        self._file = file

    def _append(self, entries: Entries[Any]) -> None:
        self._file.write(join_runs(entries.runs))
        sync_data(self._file.fileno())

    def _read_rate(self, first: int) -> None:
        """Return None, because reads of the plain file are not measured.

        A store splits what it reads into entries and verifies them, so raw reads would not be comparable.
        """

    def _size(self) -> int:
        return self._file.tell()

    def _prune(self) -> None:
        self._file.seek(0)
        self._file.truncate()
