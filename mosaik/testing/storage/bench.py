"""Measures the latency of durable appends, relative to writing and syncing a bare file."""

from __future__ import annotations

import math
import os
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Any, Final, NamedTuple

import msgspec

from mosaik.admin.progress import ProgressTracker, no_progress
from mosaik.errors import ConfigError, StorageUnavailable
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.run import Entries, join_runs, seal_runs
from mosaik.storage.contract import Capability, GroupLog, LogIdentity
from mosaik.storage.registry import list_backends, open_storage
from mosaik.storage.url import StorageURL

#: The payload of every entry: the size of a small command.
PAYLOAD: Final = b"x" * 128
#: Entries per batch: a single command, what accumulates during a sync, and a follower catching up.
BATCH_SIZES: Final = (1, 64, 1024)
#: The name of the bare file in the results.
BASELINE: Final = "bare file"

#: The targets take turns in this many rounds, so that a disk that slows down affects them equally.
_ROUNDS: Final = 5
#: Maximum bytes that one target writes per batch size.
_MAX_BYTES: Final = 32 * 1024 * 1024
#: Approximate size of a sealed entry, in bytes.
_ENTRY_SIZE: Final = 168
_PEER: Final = bytes(range(32))
#: No disk persists a write in less than this many milliseconds.
_MIN_SYNC_MS: Final = 0.02
#: Backends within this factor of the fastest count as equally fast.
_TIE_FACTOR: Final = 1.1

#: Appends whose batches are already encoded, as they would be in a node.
_Appends = Iterator[Callable[[], None]]


class AppendLatency(msgspec.Struct, frozen=True, kw_only=True):
    """The measurement of one store with one batch size.

    Attributes:
        store: The backend name or URL, or `BASELINE`.
        directory: Where the store wrote.
        entries: Entries per batch.
        appends: The number of appends measured.
        p50_ms: The median latency of an append.
        p99_ms: The 99th percentile.
        ratio: The median divided by that of the bare file in the same directory.
        power_safe: Whether the store declares that acknowledged writes survive power loss.
    """

    store: str
    directory: str
    entries: int
    appends: int
    p50_ms: float
    p99_ms: float
    ratio: float
    power_safe: bool


class BareFile:
    """The baseline for a durable append: one ``write`` and one ``fdatasync`` per batch."""

    def __init__(self, path: Path) -> None:
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)

    def append(self, blob: bytes) -> None:
        """Write the bytes and sync them."""
        os.write(self._descriptor, blob)
        os.fdatasync(self._descriptor)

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


def measure_appends(
    urls: Sequence[str], directory: Path, seconds: float, *, progress: ProgressTracker = no_progress
) -> list[AppendLatency]:
    """Measure appends to temporary stores, and to a bare file in each directory used.

    Args:
        urls: Backend names or storage URLs. If empty, all installed local backends that are power-safe.
            For a URL with a path, the temporary store is created next to that path.
        directory: Where to create stores for URLs without a path.
        seconds: Maximum time per store and batch size.
        progress: Receives the phase "measuring".

    Returns:
        One result for each store and each of `BATCH_SIZES`.

    Raises:
        ConfigError: A URL is invalid, or refers to a database server.
        StorageUnavailable: A directory is not writable.
    """
    results: list[AppendLatency] = []
    with ExitStack() as cleanup:
        targets = _open_targets(urls or _durable_backends(), directory, cleanup)
        with progress("measuring", len(BATCH_SIZES) * _ROUNDS * len(targets), "rounds") as advance:
            for size in BATCH_SIZES:
                streams = [target.start(size) for target in targets]
                samples: list[list[float]] = [[] for _ in targets]
                max_appends = max(1, _MAX_BYTES // (size * _ENTRY_SIZE * _ROUNDS))
                for _ in range(_ROUNDS):
                    for appends, latencies in zip(streams, samples, strict=True):
                        latencies.extend(_time_appends(appends, seconds / _ROUNDS, max_appends))
                        advance(1)
                results += _summarize(targets, size, samples)
    return results


def recommend(results: Sequence[AppendLatency]) -> str:
    """Return a sentence that names the fastest power-safe backend, or says why there is none."""
    baselines = [result for result in results if result.store == BASELINE]
    too_fast = {each.directory: each.p50_ms for each in baselines if each.p50_ms < _MIN_SYNC_MS}
    if len(too_fast) == len({each.directory for each in baselines}):
        return (
            f"A sync takes only {min(too_fast.values()):.3f} ms here, which is too fast for a disk: this is "
            "memory, or a disk that ignores syncs, so no backend is durable on it."
        )
    results = [
        each for each in results if each.directory not in too_fast and each.store != BASELINE
    ]
    costs: dict[str, float] = {}  # the geometric mean of each store's ratios
    for store in dict.fromkeys(each.store for each in results if each.power_safe):
        costs[store] = math.exp(
            fmean(math.log(each.ratio) for each in results if each.store == store)
        )
    if not costs:
        return "None of these stores survives power loss, so none is recommended."
    ranked = sorted(costs, key=lambda store: costs[store])
    best = [store for store in ranked if costs[store] <= costs[ranked[0]] * _TIE_FACTOR]
    others = ", ".join(f"{store} {costs[store]:.1f}x" for store in ranked if store not in best)
    winner = f"{' and '.join(best)} {'are' if len(best) > 1 else 'is'} fastest on this disk"
    cost = f"{costs[ranked[0]]:.1f}x the latency of a bare file"
    return f"{winner}: {cost}{f' ({others})' if others else ''}."


class _Target(NamedTuple):
    """A bare file or a temporary store.

    Attributes:
        name: The name in the results.
        directory: The directory in the results.
        power_safe: Whether it declares that it survives power loss.
        start: Creates a new log, and returns appends of the specified number of entries.
    """

    name: str
    directory: Path
    power_safe: bool
    start: Callable[[int], _Appends]


def _durable_backends() -> list[str]:
    return [
        backend.scheme
        for backend in list_backends()
        if backend.importable
        and not (backend.wraps or backend.remote)
        and Capability.POWER_SAFE in backend.declares
    ]


def _time_appends(appends: _Appends, seconds: float, max_appends: int) -> list[float]:
    """Run at least one append, and more until a limit is reached. Return each latency in seconds."""
    latencies: list[float] = []
    deadline = time.perf_counter() + seconds
    while not latencies or (time.perf_counter() < deadline and len(latencies) < max_appends):
        append = next(appends)
        started = time.perf_counter()
        append()
        latencies.append(time.perf_counter() - started)
    return latencies


def _summarize(
    targets: list[_Target], size: int, samples: list[list[float]]
) -> list[AppendLatency]:
    measured = list(zip(targets, samples, strict=True))
    baselines = {
        target.directory: _quantile(latencies, 0.5)
        for target, latencies in measured
        if target.name == BASELINE
    }
    return [
        AppendLatency(
            store=target.name,
            directory=str(target.directory),
            entries=size,
            appends=len(latencies),
            p50_ms=_quantile(latencies, 0.5) * 1000,
            p99_ms=_quantile(latencies, 0.99) * 1000,
            ratio=_quantile(latencies, 0.5) / baselines[target.directory],
            power_safe=target.power_safe,
        )
        for target, latencies in measured
    ]


def _quantile(values: Sequence[float], fraction: float) -> float:
    """Return a quantile by the nearest-rank method."""
    return sorted(values)[max(0, math.ceil(fraction * len(values)) - 1)]


def _open_targets(
    urls: Sequence[str], default_directory: Path, cleanup: ExitStack
) -> list[_Target]:
    """Return a bare file for each directory, followed by a store for each URL."""
    files: dict[Path, _Target] = {}
    stores: list[_Target] = []
    for name in dict.fromkeys(urls):
        url = StorageURL.parse(name)
        directory = _directory_for(url, default_directory)
        scratch = _scratch_directory(directory, cleanup)
        if directory not in files:
            files[directory] = _file_target(directory, scratch, cleanup)
        stores.append(_store_target(name, url, directory, scratch, cleanup))
    return [*files.values(), *stores]


def _directory_for(url: StorageURL, default: Path) -> Path:
    if url.host:
        raise ConfigError(f"{url} refers to a server; this benchmark measures only local disks")
    path = url.file_path()
    if path is None:
        return default
    return next(parent for parent in path.parents if parent.is_dir())


def _scratch_directory(parent: Path, cleanup: ExitStack) -> Path:
    try:
        scratch = tempfile.TemporaryDirectory(prefix=".mosaik-bench-", dir=parent)
    except OSError as error:
        raise StorageUnavailable(
            f"cannot write to {parent}: {error.strerror}; choose another directory with --directory"
        ) from error
    return Path(cleanup.enter_context(scratch))


def _file_target(directory: Path, scratch: Path, cleanup: ExitStack) -> _Target:
    def start(size: int) -> _Appends:
        file = BareFile(scratch / f"file-{size}")
        cleanup.callback(file.close)
        return (partial(file.append, join_runs(batch.runs)) for batch in sealed_batches(size))

    return _Target(BASELINE, directory, True, start)


def _store_target(
    name: str, url: StorageURL, directory: Path, scratch: Path, cleanup: ExitStack
) -> _Target:
    scratch_url = msgspec.structs.replace(url, path=str(scratch / "store")) if url.path else url
    store = open_storage(scratch_url, peer=_PEER, data_dir=scratch)
    cleanup.callback(store.close)

    def start(size: int) -> _Appends:
        group = bytes([size % 251 + 1]) * 32
        log: GroupLog[Any] = store.log(LogIdentity(group=group, peer=_PEER, key=group))
        return (partial(log.append, batch) for batch in sealed_batches(size))

    return _Target(name, directory, Capability.POWER_SAFE in store.describe().capabilities, start)
