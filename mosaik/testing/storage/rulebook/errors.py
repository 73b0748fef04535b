"""ERR: what the system refuses, a store neither hides nor makes worse."""

from __future__ import annotations

from itertools import chain, count
from typing import Final

from mosaik.errors import ConfigError, StorageFull
from mosaik.testing.storage.builders import make_entries, make_identity
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable, RuleViolation
from mosaik.testing.storage.harness.crash_states import write_tree
from mosaik.testing.storage.harness.reopen import read_tree
from mosaik.testing.storage.harness.strace import (
    ALLOCATING_CALLS,
    FAILING_SYNCS,
    WRITES,
    trace_syscalls,
)
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.rulebook.error_injection import (
    STEP,
    FaultedCommit,
    check_power_loss,
    crash_after_failed_sync,
    inject_faults,
    observe_store,
)
from mosaik.testing.storage.rulebook.kill import expect_step, last_step, require_poisoned

__all__: list[str] = []

#: A file descriptor more each time, until the store opens.
_MAX_DESCRIPTORS: Final = 64


def _require_poisoned_commit(context: RuleContext, commit: FaultedCommit) -> None:
    """The commit failed and ended the opening; what it wrote is there wholly or not at all."""
    if not commit.reply.startswith(f"failed {STEP} StoragePoisoned"):
        raise RuleViolation(f"after {commit.fault}: {commit.reply}")
    require_poisoned(commit.worker, context.seed, STEP + 1)
    complete_step = commit.worker.read(context.seed, STEP, "", commit.directory)
    if not (
        complete_step.outcome == "refused" and complete_step.detail.startswith("StoragePoisoned")
    ):
        raise RuleViolation(
            f"after {commit.fault} the poisoned opening still serves: {complete_step}"
        )
    commit.worker.kill()
    expect_step(observe_store(context, commit.directory), STEP - 1, STEP, f"after {commit.fault}")


@rule(
    "ERR-01",
    "A sync that fails poisons: that batch is not acknowledged, nothing is afterwards, and opened again "
    "the store holds the batch wholly or not at all.",
    Guarantee.POWER_SAFE,
)
def sync_fails(context: RuleContext) -> None:
    for commit in chain(
        inject_faults(context, FAILING_SYNCS, "EIO"),
        inject_faults(context, FAILING_SYNCS, "EIO", large=True),
    ):
        _require_poisoned_commit(context, commit)


@rule(
    "ERR-02",
    "What a store shows after a failed sync is on the disk, though the kernel holds it for written.",
    Guarantee.POWER_SAFE,
)
def shown_after_failed_sync(context: RuleContext) -> None:
    for commit in inject_faults(context, FAILING_SYNCS, "EIO"):
        commit.worker.kill()
        _check_served_state_is_durable(context, commit)
    _check_served_state_is_durable(context, crash_after_failed_sync(context))


def _check_served_state_is_durable(context: RuleContext, commit: FaultedCommit) -> None:
    """What the next opening shows outlives a loss of power, and so does what was acknowledged before."""
    minimum = commit.acknowledged
    reader = context.start_worker()
    with trace_syscalls(reader) as reading:
        served = reader.read(
            context.seed, STEP, context.backend.url(commit.directory), commit.directory
        )
        reader.kill()
    expect_step(served, minimum, STEP, f"after {commit.fault}")
    replay = commit.replay()
    known = len(replay.disk.points)
    end = replay.add_process(reading).disk.add_crash_point("anything after the store was read")
    check_power_loss(context, commit, replay.disk.points[known:-1], served, minimum)
    check_power_loss(context, commit, [end], served, served.step)


@rule(
    "ERR-03",
    "A write that fails poisons, too, unless the batch did not need it.",
    Guarantee.POWER_SAFE,
)
def write_fails(context: RuleContext) -> None:
    for commit in inject_faults(context, WRITES, "EIO"):
        if commit.reply == f"ack {STEP}":
            commit.worker.kill()
            expect_step(
                observe_store(context, commit.directory), STEP, STEP, f"after {commit.fault}"
            )
        else:
            _require_poisoned_commit(context, commit)


@rule(
    "ERR-04",
    "A full disk refuses a batch before anything of it is written, and it may be tried again, or poisons; it "
    "is never acknowledged without being there.",
    Guarantee.POWER_SAFE,
)
def disk_full(context: RuleContext) -> None:
    for commit in inject_faults(context, ALLOCATING_CALLS, "ENOSPC"):
        if commit.reply.startswith(f"failed {STEP} StoragePoisoned"):
            _require_poisoned_commit(context, commit)
            continue
        if commit.reply.startswith(f"failed {STEP} StorageFull"):
            url = context.backend.url(commit.directory)
            observed = commit.worker.read(context.seed, STEP, url, commit.directory)
            expect_step(observed, STEP - 1, STEP - 1, f"refused after {commit.fault}")
            commit.worker.run(context.seed, STEP, 1)
        elif commit.reply != f"ack {STEP}":
            raise RuleViolation(f"after {commit.fault}: {commit.reply}")
        commit.worker.kill()
        expect_step(observe_store(context, commit.directory), STEP, STEP, f"after {commit.fault}")


@rule(
    "ERR-05",
    "Where a file may not grow any further nothing is acknowledged that is not there afterwards.",
    Guarantee.KILL_SAFE,
)
def file_too_large(context: RuleContext) -> None:
    directory, seed, steps = context.make_fast_directory("limit"), context.seed, 300
    url = context.backend.url(directory)
    worker = context.start_worker()
    worker.call("open", url, str(directory))
    worker.run(seed, 1, 12)
    sizes = [path.stat().st_size for path in context.backend.files(directory)]
    if not sizes:
        raise NotApplicable("the store keeps no files here that could grow")
    worker.call("file_size", max(sizes))
    worker.send("run", seed, 13, steps)
    reply = worker.receive_until("ran")
    failed = reply[-2] if reply[-2].startswith("failed") else ""
    if failed and failed.split()[2].rstrip(":") not in {"StorageFull", "StoragePoisoned"}:
        raise RuleViolation(f"a file could not grow: {failed}")
    worker.kill()
    minimum, maximum = last_step(reply, "ack", 12), last_step(reply, "begin", 12)
    reader = context.start_worker()
    expect_step(
        reader.read(seed, maximum, url, directory),
        minimum,
        maximum,
        f"a file could not grow: {reply[-2]}",
    )
    if not failed:
        raise NotApplicable(f"{steps} commits make no file longer than the longest was")


@rule("ERR-06", "Too many open files make an opening fail with a typed error, and do no harm.")
def too_many_files(context: RuleContext) -> None:
    directory, seed, steps = context.make_fast_directory("descriptors"), context.seed, 12
    url = context.backend.url(directory)
    writer = context.start_worker()
    writer.call("open", url, str(directory))
    writer.run(seed, 1, steps)
    if not context.backend.files(directory):
        raise NotApplicable("the store keeps no files here")
    writer.call("close")
    for limit in range(_MAX_DESCRIPTORS):
        opener = context.start_worker()
        opener.call("descriptors", limit)
        reply = opener.request("open", url, str(directory))
        opener.close()
        if reply == "opened":
            break
        if not reply.startswith("refused"):
            raise RuleViolation(f"with room for {limit} open files: {reply}")
    reader = context.start_worker()
    expect_step(reader.read(seed, steps, url, directory), steps, steps, "after too many open files")


@rule("ERR-07", "A directory or files without permission to write are refused with a typed error.")
def no_permission(context: RuleContext) -> None:
    directory, seed, steps = context.make_fast_directory("permission"), context.seed, 12
    created, empty = directory / "made", directory / "empty"
    for path in (created, empty):
        path.mkdir()
    writer = context.start_worker()
    writer.call("open", context.backend.url(created), str(created))
    writer.run(seed, 1, steps)
    if not context.backend.files(created):
        raise NotApplicable("the store keeps no files here")
    writer.call("close")
    modes = {path: path.stat().st_mode for path in [directory, *directory.rglob("*")]}
    for path, mode in modes.items():
        path.chmod((mode | 0o055) & ~0o222)
    try:
        for path in (created, empty):
            opener = context.start_worker()
            user = opener.request("drop_privileges")
            if user == "user 0" or not user.startswith("user"):
                raise NotVerifiable(f"nobody else can be become here: {user}")
            reply = opener.request("open", context.backend.url(path), str(path))
            if not reply.startswith("refused"):
                raise RuleViolation(f"without permission to write in {path.name}: {reply}")
            opener.close()
    finally:
        for path, mode in modes.items():
            path.chmod(mode)
    reader = context.start_worker()
    observed = reader.read(seed, steps, context.backend.url(created), created)
    expect_step(observed, steps, steps, "after it was opened without permission")


@rule(
    "ERR-08",
    "A map that is full refuses a batch, keeps what there is, and serves again when it may grow.",
)
def map_full(context: RuleContext) -> None:
    small = "map_size=1MiB&max_map_size=1MiB"
    try:
        store = context.backend.open(context.directory, query=small)
    except ConfigError as error:
        raise NotApplicable(f"the store has no map: {error}") from error
    try:
        log = store.log(make_identity())
        try:
            for _ in range(64):
                log.append(make_entries(1, log.last_id, size=50_000))
        except StorageFull:
            pass
        else:
            raise RuleViolation("64 entries of 50,000 bytes fit into a map of one MiB")
        kept = log.get_range(1, log.last_id.index)
    finally:
        store.close()
    log = context.open_log()
    if not kept or log.get_range(1, log.last_id.index) != kept:
        raise RuleViolation(
            f"{len(kept)} entries were acknowledged, and the log ends at {log.last()}"
        )
    log.append(make_entries(1, log.last_id, size=50_000))


@rule(
    "ERR-09",
    "An opening in which a sync fails is refused with a typed error, or what it shows is on the disk; the "
    "next one shows all that was acknowledged.",
    Guarantee.POWER_SAFE,
)
def opening_fails_to_sync(context: RuleContext) -> None:
    commit = crash_after_failed_sync(
        context
    )  # so that there is something that is not yet on the disk
    tree = read_tree(commit.directory)
    tried = 0
    for name in FAILING_SYNCS:
        for number in count(1):
            write_tree(tree, commit.directory)
            if not _open_with_fault(context, commit, f"{name}:error=EIO:when={number}"):
                break
            tried += 1
    if not tried:
        raise NotApplicable("an opening makes no sync that could fail")


def _open_with_fault(context: RuleContext, commit: FaultedCommit, fault: str) -> bool:
    """Opens the store with a fault, and then without; answers whether the fault happened."""
    opener, reader, minimum = context.start_worker(), context.start_worker(), commit.acknowledged
    url = context.backend.url(commit.directory)
    with trace_syscalls(opener, fault) as opening:
        served = opener.read(context.seed, STEP, url, commit.directory)
        opener.kill()
    if not any(call.injected for call in opening):
        return False
    commit = commit._replace(fault=f"{commit.fault} and {fault}")
    replay = commit.replay().add_process(opening)
    if served.outcome != "refused":
        expect_step(served, minimum, STEP, f"after {commit.fault}")
        check_power_loss(
            context, commit, [replay.disk.add_crash_point("anything after it")], served, served.step
        )
    with trace_syscalls(reader) as reading:
        second = reader.read(context.seed, STEP, url, commit.directory)
        reader.kill()
    expect_step(second, max(minimum, served.step), STEP, f"after {commit.fault}, opened again")
    end = replay.add_process(reading).disk.add_crash_point("anything after the store was read")
    check_power_loss(context, commit, [end], second, second.step)
    return True
