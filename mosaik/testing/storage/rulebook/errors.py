"""The ERR rules of the conformance kit: a store neither hides a system error nor loses data through it.

A store is poisoned if it raises `StoragePoisoned` for every read and write until it is reopened.
"""

import time
from contextlib import nullcontext, suppress
from itertools import count
from typing import Final

from mosaik.storage import Capability
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable, RuleViolation
from mosaik.testing.storage.harness.crash_states import write_tree
from mosaik.testing.storage.harness.injector import SHORT_WRITE, Fault
from mosaik.testing.storage.harness.reopen import read_tree
from mosaik.testing.storage.harness.strace import (
    ALLOCATING_CALLS,
    FAILING_SYNCS,
    WRITES,
    Syscall,
    trace_syscalls,
)
from mosaik.testing.storage.registry import Guarantee, rule
from mosaik.testing.storage.rulebook.error_injection import (
    STEP,
    FaultedCommit,
    NoSuchCall,
    check_power_loss,
    crash_after_failed_sync,
    inject_faults,
)
from mosaik.testing.storage.rulebook.kill import (
    expect_step,
    expect_stored,
    last_step,
    require_poisoned,
)
from mosaik.testing.storage.workload import Observation

#: The limit on open files is raised one at a time, up to this, until the store opens.
_MAX_DESCRIPTORS: Final = 64
#: Seconds within which a store must notice that a sync has failed on a background thread.
_BACKGROUND_TIMEOUT: Final = 10.0


def _kill_and_expect(context: RuleContext, commit: FaultedCommit, minimum: int) -> None:
    commit.worker.kill()
    expect_stored(context, commit.directory, minimum, STEP, f"after {commit.fault}")


def _require_poisoned_commit(
    context: RuleContext, commit: FaultedCommit, *, untrusted: bool = False
) -> None:
    """Check that a failed commit has poisoned the store, so that it refuses all further reads and writes.

    After reopening, the batch must be wholly present or wholly absent. With `untrusted`, mosaik must also
    have recorded the failed sync in ``*.sync-failure``, so that it no longer trusts the store.
    """
    if not commit.reply.startswith(f"failed {STEP} StoragePoisoned"):
        raise RuleViolation(
            f"after {commit.fault}: expected StoragePoisoned, observed {commit.reply}"
        )
    require_poisoned(commit.worker, context.seed, STEP + 1)
    observed = commit.worker.read(context.seed, STEP, commit.directory)
    if not (observed.outcome == "refused" and observed.detail.startswith("StoragePoisoned")):
        raise RuleViolation(
            f"after {commit.fault}: the poisoned store still serves reads: {observed}"
        )
    if untrusted:
        commit.worker.request("close")
        commit.worker.open(commit.directory)
        if not any(commit.directory.rglob("*.sync-failure")):
            raise RuleViolation(
                f"after {commit.fault}: mosaik took the error for a harmless one, and still trusts "
                f"the store: {commit.reply}\n"
                "Missing: raise OSError(errno.EIO) from the driver's error"
            )
    _kill_and_expect(context, commit, STEP - 1)


@rule("ERR-01", Guarantee.POWER_SAFE)
def sync_fails(context: RuleContext) -> None:
    """A failed sync poisons the store: neither that batch nor any later one is acknowledged. After reopening,
    the batch is wholly present or wholly absent. Unless the store declares `sync-failure-safe`, mosaik also
    records the failure and no longer trusts what the store holds.
    """
    declared = context.backend.describe().capabilities
    is_fragile = Capability.POWER_SAFE in declared and Capability.SYNC_FAILURE_SAFE not in declared
    for commit in inject_faults(context, FAILING_SYNCS, "EIO"):
        hit_store = "watermark" not in commit.fault
        _require_poisoned_commit(context, commit, untrusted=is_fragile and hit_store)


@rule("ERR-10", Guarantee.SYNC_FAILURE_SAFE)
def deferred_sync_fails(context: RuleContext) -> None:
    """A failed sync also stops all further acknowledgements, as in ERR-01, if it belongs to deferred work,
    such as the checkpoint after a large commit. If that work runs on a thread of its own, the store has 10
    seconds to notice.
    """
    for commit in inject_faults(context, FAILING_SYNCS, "EIO", large=True):
        is_racing = commit.reply == f"ack {STEP}" and commit.has_failed_in_background
        if is_racing and _becomes_poisoned(commit):
            _kill_and_expect(context, commit, STEP)
        else:
            _require_poisoned_commit(context, commit)


def _becomes_poisoned(commit: FaultedCommit) -> bool:
    """Make further commits, and return True if the store refuses one with `StoragePoisoned` in time."""
    deadline = time.monotonic() + _BACKGROUND_TIMEOUT
    while (reply := commit.worker.request("fill", 1)).startswith("filled"):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)  # Nothing signals that the other thread has handled its error.
    return reply.startswith("refused StoragePoisoned")


@rule("ERR-02", Guarantee.SYNC_FAILURE_SAFE)
def served_after_failed_sync(context: RuleContext) -> None:
    """Whatever a store serves when it is reopened after a failed sync is durable, even though the
    kernel has marked the unwritten pages clean.
    """
    with suppress(NoSuchCall):  # The store may use synchronous writes, which the last check covers.
        for commit in inject_faults(context, FAILING_SYNCS, "EIO"):
            commit.worker.kill()
            _check_served_state_is_durable(context, commit)
    _check_served_state_is_durable(context, crash_after_failed_sync(context))


def _traced_read(
    context: RuleContext, commit: FaultedCommit, fault: Fault | None = None
) -> tuple[Observation, list[Syscall]]:
    """Open and read the store in a new process, and kill it. Return what it read, and its system calls."""
    reader = context.start_worker()
    if fault is not None:
        fault.attach(reader)
    with trace_syscalls(reader) as calls, fault.armed(commit.directory) if fault else nullcontext():
        observed = reader.read(context.seed, STEP, commit.directory)
        reader.kill()
    return observed, calls


def _check_served_state_is_durable(context: RuleContext, commit: FaultedCommit) -> None:
    """Check that the acknowledged commits, and whatever the next open serves, survive a power failure."""
    minimum = commit.acknowledged
    served, reading = _traced_read(context, commit)
    expect_step(served, minimum, STEP, f"after {commit.fault}")
    replay = commit.replay()
    known = len(replay.disk.points)
    end = replay.add_process(reading).disk.add_crash_point(
        "the first call after the store was read"
    )
    check_power_loss(context, commit, replay.disk.points[known:-1], served, minimum)
    check_power_loss(context, commit, [end], served, served.step)


@rule("ERR-03", Guarantee.POWER_SAFE)
def write_fails(context: RuleContext) -> None:
    """After a failed write, the store raises `StoragePoisoned` until it is reopened, unless the batch did not
    depend on that write.
    """
    for commit in inject_faults(context, WRITES, "EIO"):
        if commit.reply == f"ack {STEP}":
            _kill_and_expect(context, commit, STEP)
        else:
            _require_poisoned_commit(context, commit)


@rule("ERR-04", Guarantee.POWER_SAFE)
def disk_full(context: RuleContext) -> None:
    """On a full disk, a commit either raises `StorageFull`, writes nothing and can be retried, or the store
    raises `StoragePoisoned` until it is reopened. A batch that was not stored is never acknowledged.
    """
    for commit in inject_faults(context, ALLOCATING_CALLS, "ENOSPC"):
        _check_full_disk(context, commit)


@rule("ERR-12", Guarantee.KILL_SAFE)
def disk_fills_during_write(context: RuleContext) -> None:
    """If the disk fills up in the middle of a write, the part that was written does no harm: a batch
    that is acknowledged afterwards is present after reopening. The rule needs strace.
    """
    try:
        for commit in inject_faults(context, WRITES, SHORT_WRITE):
            _check_full_disk(context, commit)
    except NotVerifiable as reason:  # The other rules of this guarantee work without tracing.
        raise NotApplicable(str(reason)) from reason


def _check_full_disk(context: RuleContext, commit: FaultedCommit) -> None:
    """Check how a store handled a commit on a full disk.

    Either the store refuses all further use with `StoragePoisoned`, or the commit succeeds, possibly on a
    retry after `StorageFull`, and then survives a kill.
    """
    if commit.reply.startswith(f"failed {STEP} StoragePoisoned"):
        _require_poisoned_commit(context, commit)
        return
    if commit.reply.startswith(f"failed {STEP} StorageFull"):
        observed = commit.worker.read(context.seed, STEP, commit.directory)
        expect_step(observed, STEP - 1, STEP - 1, f"StorageFull after {commit.fault}")
        commit.worker.run(context.seed, STEP, 1)
        commit = commit._replace(fault=f"{commit.fault}, StorageFull and an acknowledged retry")
    elif commit.reply != f"ack {STEP}":
        raise RuleViolation(
            f"after {commit.fault}: expected StorageFull or StoragePoisoned, observed "
            f"{commit.reply}"
        )
    _kill_and_expect(context, commit, STEP)


@rule("ERR-11", Guarantee.POWER_SAFE)
def disk_full_at_sync(context: RuleContext) -> None:
    """If only the sync finds the disk full, as on NFS or a thin volume, either the commit raises
    `StoragePoisoned`, or the batch survives a power failure once a retry has been acknowledged.
    """
    for commit in inject_faults(context, FAILING_SYNCS, "ENOSPC"):
        if commit.reply.startswith(f"failed {STEP} StoragePoisoned"):
            continue
        with trace_syscalls(commit.worker) as retry:
            if commit.reply != f"ack {STEP}":
                commit.worker.run(context.seed, STEP, 1)
            served = commit.worker.read(context.seed, STEP, commit.directory)
            commit.worker.kill()
        end = commit.replay().add_calls(retry).disk.add_crash_point("the next commit")
        check_power_loss(context, commit, [end], served, STEP)


@rule("ERR-05", Guarantee.KILL_SAFE)
def file_too_large(context: RuleContext) -> None:
    """When a file reaches its size limit, no batch is acknowledged that is missing after reopening."""
    directory, seed, steps = context.make_fast_directory("limit"), context.seed, 300
    worker = context.open_in_worker(directory)
    worker.run(seed, 1, 12)
    context.require_files(directory)
    size = max(path.stat().st_size for path in context.backend.files(directory))
    worker.limit_file_size(size)
    worker.send("run", seed, 13, steps)
    replies = worker.receive_until("ran")
    failed = replies[-2] if replies[-2].startswith("failed") else ""
    if failed and failed.split()[2].rstrip(":") not in {"StorageFull", "StoragePoisoned"}:
        raise RuleViolation(
            f"at the file size limit: expected StorageFull or StoragePoisoned, observed {failed}"
        )
    worker.kill()
    minimum, maximum = last_step(replies, "ack", 12), last_step(replies, "begin", 12)
    when = f"at the file size limit, after {replies[-2]}"
    expect_stored(context, directory, minimum, maximum, when)
    if not failed:
        raise NotApplicable(f"no file reached the size limit within {steps} commits")


@rule("ERR-06")
def too_many_files(context: RuleContext) -> None:
    """Opening a store at the limit on open files raises a `StorageError` and loses no data."""
    directory, seed, steps = context.make_fast_directory("descriptors"), context.seed, 12
    writer = context.open_in_worker(directory)
    writer.run(seed, 1, steps)
    context.require_files(directory)
    writer.call("close")
    for limit in range(_MAX_DESCRIPTORS):
        opener = context.start_worker()
        opener.call("descriptors", limit)
        reply = opener.try_open(directory)
        opener.close()
        if reply == "opened":
            break
        if not reply.startswith("refused"):
            raise RuleViolation(
                f"with {limit} file descriptors available: expected a StorageError, observed "
                f"{reply}"
            )
    expect_stored(context, directory, steps, steps, "after opening at the limit on open files")


@rule("ERR-07")
def no_permission(context: RuleContext) -> None:
    """Opening a store without write permission raises a `StorageError` and loses no data."""
    directory, seed, steps = context.make_fast_directory("permission"), context.seed, 12
    created, empty = directory / "existing", directory / "empty"
    for path in (created, empty):
        path.mkdir()
    writer = context.open_in_worker(created)
    writer.run(seed, 1, steps)
    context.require_files(created)
    writer.call("close")
    modes = {path: path.stat().st_mode for path in [directory, *directory.rglob("*")]}
    for path, mode in modes.items():
        path.chmod((mode | 0o055) & ~0o222)
    try:
        for path in (created, empty):
            opener = context.start_worker()
            user = opener.request("drop_privileges")
            if user == "user 0" or not user.startswith("user"):
                raise NotVerifiable(f"cannot switch to an unprivileged user: {user}")
            reply = opener.try_open(path)
            if not reply.startswith("refused"):
                raise RuleViolation(
                    f"opening the {path.name} directory without write permission: expected a "
                    f"StorageError, observed {reply}"
                )
            opener.close()
    finally:
        for path, mode in modes.items():
            path.chmod(mode)
    expect_stored(context, created, steps, steps, "after opening without write permission")


@rule("ERR-09", Guarantee.SYNC_FAILURE_SAFE)
def opening_fails_to_sync(context: RuleContext) -> None:
    """If a sync fails while a store is being opened, the open raises a `StorageError` or serves
    only durable data. The next open serves all acknowledged batches.
    """
    commit = crash_after_failed_sync(context)  # This leaves data that is not on disk yet.
    tree = read_tree(commit.directory)
    injected = 0
    for name in FAILING_SYNCS:
        for number in count(1):
            write_tree(tree, commit.directory)
            if not _open_with_fault(context, commit, Fault(name, number, "EIO")):
                break
            injected += 1
    if not injected:
        raise NotApplicable("opening the store makes no sync that could fail")


def _open_with_fault(context: RuleContext, commit: FaultedCommit, fault: Fault) -> bool:
    """Open the store with a fault and then without it. Return False if the fault was not triggered."""
    minimum = commit.acknowledged
    served, opening = _traced_read(context, commit, fault)
    if not fault.hit:
        return False
    commit = commit._replace(fault=f"{commit.fault} and {fault}")
    replay = commit.replay().add_process(opening)
    if served.outcome != "refused":
        expect_step(served, minimum, STEP, f"after {commit.fault}")
        point = replay.disk.add_crash_point("the first call after the open")
        check_power_loss(context, commit, [point], served, served.step)
    second, reading = _traced_read(context, commit)
    expect_step(
        second, max(minimum, served.step), STEP, f"after {commit.fault}, on the second open"
    )
    end = replay.add_process(reading).disk.add_crash_point(
        "the first call after the store was read"
    )
    check_power_loss(context, commit, [end], second, second.step)
    return True
