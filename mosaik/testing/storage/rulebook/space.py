"""SPACE rules: pruning keeps a store small and fast, and is the way out of a full store."""

import subprocess
import time
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import Any, Final

from mosaik._system.disk_space import allocated_size
from mosaik._system.prctl import IS_LINUX
from mosaik.errors import StorageFull, StoragePoisoned
from mosaik.primitives.hard_state import LogId, SnapshotRef, WriteBatch
from mosaik.storage import GroupLog
from mosaik.storage.framework.erase import erase_pruned
from mosaik.testing.storage.builders import make_entries, make_identity
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, RuleViolation
from mosaik.testing.storage.hangs import HANG_TIMEOUT
from mosaik.testing.storage.registry import rule

_MIB: Final = 1 << 20
#: The size of an entry, and the number of entries that make up about a mebibyte.
_ENTRY_SIZE: Final = 32_000
_PER_MIB: Final = 32
#: The number of prunes that age a store, and the number whose cost is then measured.
_AGING_PRUNES: Final = 500
_MEASURED_PRUNES: Final = 25
#: The seconds in one step of the coarsest clock of processor time, which is that of Windows.
_CLOCK_STEP: Final = 1 / 64


def _append(log: GroupLog[Any], count: int) -> None:
    log.append(make_entries(count, log.last_id, size=_ENTRY_SIZE))


def file_sizes(context: RuleContext, directory: Path) -> dict[Path, int]:
    """Return the bytes of disk space that each file of a store takes."""
    sizes: dict[Path, int] = {}
    for path in context.backend.files(directory):
        with suppress(FileNotFoundError):  # The engine may delete files in the background.
            sizes[path] = allocated_size(path)
    return sizes


def _stored_bytes(context: RuleContext, directory: Path) -> int:
    return sum(file_sizes(context, directory).values())


def _eventually(condition: Callable[[], bool]) -> bool:
    """Wait for a store that frees space in the background. Return False if it never does."""
    deadline = time.monotonic() + HANG_TIMEOUT
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(0.1)  # Nothing signals that work.
    return True


@rule("SPACE-01")
def space_is_reused(context: RuleContext) -> None:
    """A store gives back or reuses the space of pruned entries: with at most 4 MiB of entries left
    at any time, its files stay below 48 MiB.
    """
    if context.backend.server:
        raise NotApplicable("a server's own settings decide when it gives back space")
    directory = context.make_fast_directory("space")
    with closing(context.backend.open(directory)) as store:
        log = store.log(make_identity())
        context.require_files(directory)
        for written in range(2, 66, 2):
            _append(log, 2 * _PER_MIB)
            log.prune_prefix(log.last_id.index - 2 * _PER_MIB)
            if not _eventually(lambda: _stored_bytes(context, directory) <= 48 * _MIB):
                raise RuleViolation(
                    f"after {written} MiB were written and all but 2 MiB were pruned, the files "
                    f"take {_stored_bytes(context, directory) // _MIB} MiB"
                )


@rule("SPACE-02")
def cost_is_constant(context: RuleContext) -> None:
    """Pruning and reading do not get slower with the number of earlier prunes."""
    with (
        closing(context.backend.open(context.make_fast_directory("old"))) as old_store,
        closing(context.backend.open(context.make_fast_directory("new"))) as new_store,
    ):
        old = old_store.log(make_identity("old"))
        new = new_store.log(make_identity("new"))
        for log in (old, new):
            log.append(make_entries(5))
        for _ in range(_AGING_PRUNES):
            _time_prune(old)
        # The stores take turns and only the ratio counts, so the computer's speed cancels out.
        costs = [(_time_prune(new), _time_prune(old)) for _ in range(_MEASURED_PRUNES)]
    early = median(cost for cost, _ in costs)
    late = median(cost for _, cost in costs)
    if late > 10 * (early or _CLOCK_STEP):
        raise RuleViolation(
            f"a prune and a read took {early * 1000:.1f} ms of processor time in a new store, and "
            f"{late * 1000:.1f} ms after {_AGING_PRUNES} prunes"
        )


def _time_prune(log: GroupLog[Any]) -> float:
    """Append, prune and read one entry. Return the seconds of processor time."""
    entries = make_entries(1, log.last_id)
    began = time.process_time()
    log.write(WriteBatch(entries=entries, prune_to=log.last_id.index - 4))
    log.get(log.last_id.index)
    return time.process_time() - began


def _try_append(log: GroupLog[Any]) -> bool:
    try:
        _append(log, 8)
    except StorageFull:
        return False
    return True


def _fill(log: GroupLog[Any], what: str) -> None:
    try:
        for _ in range(1000):
            _append(log, 8)
    except StorageFull:
        return
    except StoragePoisoned as error:
        raise NotApplicable(f"a full {what} poisons the store") from error
    raise RuleViolation(f"250 MiB were accepted into a small {what}")


def _check_way_out(log: GroupLog[Any], what: str) -> None:
    """Fill a store until it refuses, prune it to a new snapshot, and append. Do that three times."""
    for _ in range(3):
        _fill(log, what)
        included = log.last_id
        snapshot = SnapshotRef(included, f"snapshot-{included.index}", 10, bytes(32))
        try:
            log.write(WriteBatch(prune_to=included.index, snapshot=snapshot))
        except StorageFull as error:
            raise RuleViolation(f"a prune was refused on a full {what}: {error}") from error
        if (log.last_pruned, log.snapshot) != (included, snapshot):
            raise RuleViolation(f"a prune on a full {what} was acknowledged, but not applied")
        try:
            _append(log, 8)
        except StorageFull as error:
            if not _eventually(lambda: _try_append(log)):
                raise RuleViolation(f"the {what} is still full after a prune: {error}") from error


@contextmanager
def _small_disk(directory: Path) -> Generator[None]:
    """Mount a file system of 48 MiB on a directory."""

    def run(*command: str) -> None:
        subprocess.run([*command, str(directory)], check=True, capture_output=True)

    try:
        run("mount", "-t", "tmpfs", "-o", "size=48m,mode=700", "mosaik-kit")
    except (OSError, subprocess.CalledProcessError) as error:
        raise NotApplicable("only root can mount a small disk") from error
    try:
        yield
    finally:
        run("umount", "--lazy")


@rule("SPACE-04")
def full_disk_can_be_pruned(context: RuleContext) -> None:
    """A store that has filled its disk and raised `StorageFull` accepts a batch that records a
    snapshot and prunes, and then accepts entries again. The rule needs root, to mount a disk.
    """
    directory = context.make_fast_directory("probe")
    with closing(context.backend.open(directory)):
        context.require_files(directory)
    if not IS_LINUX:
        raise NotApplicable("the kit needs Linux to mount a small disk")
    if not context.opens_on_tmpfs:
        raise NotApplicable("the store cannot be opened on tmpfs")
    directory = context.make_directory("disk")
    with _small_disk(directory), closing(context.backend.open(directory)) as store:
        log = store.log(make_identity())
        store.idle()  # Otherwise a timer decides whether the watermark grows before the disk is full.
        _check_way_out(log, "disk")


def _count_stored(context: RuleContext, marker: bytes) -> int:
    total = 0
    for path in context.backend.files(context.directory):
        with suppress(FileNotFoundError):
            # Windows refuses to read a lock file that is in use.
            if "lock" not in path.name.lower():
                total += path.read_bytes().count(marker)
    return total


@rule("SPACE-05")
def rewrite_erases_only_deleted_entries(context: RuleContext) -> None:
    """If a store offers `rewrite()`, that leaves no pruned or truncated entry in its files and gives
    their space back. All logs keep their other entries, and accept more.
    """
    store, marker = context.open(), "an erased entry"
    if store.shared.rewriter is None:
        raise NotApplicable("the store has no rewrite(), so a purge cannot reach its free space")
    context.require_files(context.directory)
    log, other = store.log(make_identity()), store.log(make_identity("other"))
    other.append(make_entries(3))
    log.append(make_entries(4 * _PER_MIB, size=_ENTRY_SIZE, tag=marker))
    pruned = make_entries(3, log.last_id, tag=marker)
    boundary = LogId(pruned[-1].term, pruned[-1].index, pruned[-1].checksum)
    kept = make_entries(3, boundary)
    log.append([*pruned, *kept])
    log.append(make_entries(3, log.last_id, tag=marker))
    log.write(WriteBatch(truncate_from=kept[-1].index + 1, prune_to=boundary.index))
    before = _stored_bytes(context, context.directory)
    erase_pruned(store.shared, log)
    after = _stored_bytes(context, context.directory)
    kept += make_entries(1, log.last_id)
    log.append(kept[-1:])
    if count := _count_stored(context, marker.encode()):
        raise RuleViolation(f"after a rewrite, the files hold {count} deleted entries")
    if after > max(before - 2 * _MIB, 2 * _MIB) and not context.backend.server:
        raise RuleViolation(f"after a rewrite, the files take {after // _MIB} MiB for 6 entries")
    for name, expected in ("group", kept), ("other", make_entries(3)):
        found = context.reopen(name).get_range(1, kept[-1].index)
        if [each.sealed for each in found] != [each.sealed for each in expected]:
            raise RuleViolation("a rewrite has changed entries that were not deleted")
