"""The IDENT rules: only one process can use a store at a time, and a rollback of its files is detected."""

import shutil
from contextlib import suppress

from mosaik.errors import CorruptEntry, StorageError, StorageLocked
from mosaik.testing.storage.builders import make_entries
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, RuleViolation
from mosaik.testing.storage.harness.race import declares_conditional, race_writers
from mosaik.testing.storage.registry import Guarantee, rule
from mosaik.testing.storage.rulebook.assertions import assert_entries
from mosaik.testing.storage.workload import read_view


@rule("IDENT-01", Guarantee.KILL_SAFE)
def one_opener(context: RuleContext) -> None:
    """While one process has a store open, opening it from another process raises `StorageLocked`
    immediately and has no effect. Closing the store or killing the process releases the lock.
    A server has 5 seconds to do so. A `conditional` store may let the second process in, and then
    refuses the first one's writes. Of two writers that race from one state record, it accepts only one.
    """
    is_conditional = declares_conditional(context)
    if is_conditional:
        race_writers(context)
    log, expected = context.open_log(), make_entries(5)
    log.append(expected)
    reply = context.start_worker().try_open(context.directory)
    if is_conditional and reply == "opened":
        with suppress(StorageLocked):
            log.append(make_entries(2, log.last_id))
            raise RuleViolation(
                "a process could still write after another had written; compare batch.previous_state "
                "with the record in the database, not with one in memory"
            )
        assert_entries(context.reopen(), expected, "after a fenced process tried to write")
        return
    if not reply.startswith("refused StorageLocked"):
        raise RuleViolation(
            "a second process opened a store that was in use: expected StorageLocked, "
            f"observed {reply}. Take a lock in open() and raise mosaik.errors.StorageLocked if it is "
            "held, or compare batch.previous_state in write() and set `conditional = True`"
        )
    more = make_entries(2, log.last_id)
    log.append(more)
    assert_entries(log, [*expected, *more], "after another process tried to open the store")
    context.close()
    for release in ("close()", "the death of its process"):
        try:
            context.open_in_worker(context.directory).kill()
        except RuleViolation as error:
            message = f"after {release}, another process could not open the store: {error}"
            raise RuleViolation(message) from error


@rule("IDENT-07", Guarantee.CORRUPTION_DETECTING)
def stale_copy(context: RuleContext) -> None:
    """If the data files are replaced with an older copy, but mosaik's watermark file still records the last
    acknowledged entry, opening the log raises `CorruptEntry`. Acknowledged entries never disappear silently.
    """
    # Only a partial rollback can be detected locally. Peers detect a rollback of the whole store.
    context.open_log().append(make_entries(10))
    context.close()
    context.require_files(context.directory)
    backup = context.make_directory("backup")
    shutil.copytree(context.directory, backup, dirs_exist_ok=True)
    log = context.open_log()
    for _ in range(3):
        log.append(make_entries(10, log.last_id))
    expected = [*read_view(log).entries]
    context.close()
    watermarks = [
        path for path in context.backend.files(context.directory) if "watermark" in path.name
    ]
    if not watermarks:
        raise NotApplicable("the store has no separate watermark file")
    for path in context.backend.files(context.directory):
        if path not in watermarks:
            path.unlink()
    for path in context.backend.files(backup):
        if "watermark" not in path.name:
            shutil.copy2(path, context.directory / path.relative_to(backup))
    try:
        log = context.open_log()
    except CorruptEntry:
        return
    except StorageError as error:
        raise RuleViolation(
            f"opening a stale copy should raise CorruptEntry, but raised {error!r}"
        ) from error
    if read_view(log).entries != tuple(expected):
        raise RuleViolation(
            f"40 entries were acknowledged, but a stale copy was served: {read_view(log)}"
        )
