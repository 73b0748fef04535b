"""READ rules: reading between commits, closing, verifying and describing a store."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from mosaik.errors import StorageClosed, StorageError
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import StorageURL, Writer
from mosaik.testing.storage.builders import make_entries, make_identity
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.rulebook.assertions import assert_entries, assert_equal, assert_raises
from mosaik.testing.storage.workload import read_view

#: The number of batches written while the log is read, and the number of entries in each.
_BATCHES: Final = 40
_BATCH_SIZE: Final = 7


@rule("READ-01")
def read_between_commits(context: RuleContext) -> None:
    """A read between two commits sees only whole batches, including all acknowledged ones."""
    asyncio.run(_read_while_written(context))


async def _read_while_written(context: RuleContext) -> None:
    total = _BATCHES * _BATCH_SIZE
    writer = await Writer.open(context.open)
    try:
        log = await writer.call(lambda: writer.store.log(make_identity()))
        outcomes: list[StorageError | None] = []
        written = make_entries(total, size=300)
        for at in range(0, total, _BATCH_SIZE):
            writer.write(log, WriteBatch(entries=written[at : at + _BATCH_SIZE]), outcomes.append)
            minimum = len(outcomes) * _BATCH_SIZE
            seen = len((await writer.call(lambda: read_view(log))).entries)
            if seen % _BATCH_SIZE or seen < minimum:
                raise RuleViolation(
                    f"with {minimum} entries acknowledged in batches of {_BATCH_SIZE}, a "
                    f"read saw {seen}"
                )
    finally:
        await writer.close()
    assert_equal(outcomes, [None] * _BATCHES, "the batches failed with")


@rule("READ-02")
def closed_store(context: RuleContext) -> None:
    """Reading from or writing to a closed store raises `StorageClosed`. Closing it twice is
    allowed.
    """
    store = context.open()
    log = store.log(make_identity())
    log.append(make_entries(3))
    store.close()
    store.close()
    calls: dict[str, Any] = {
        "get": lambda: log.get(1),
        "get_range": lambda: log.get_range(1, 3),
        "append": lambda: log.append(make_entries(1, log.last_id)),
        "commit": lambda: store.commit([(log, WriteBatch(truncate_from=1))]),
        "log": lambda: store.log(make_identity("other")),
    }
    for name, call in calls.items():
        with assert_raises(StorageClosed, f"{name} on a closed store"):
            call()


@rule("READ-03")
def verify(context: RuleContext) -> None:
    """`verify` reads the whole log and reports its progress in index order."""
    store = context.open()
    log = store.log(make_identity())
    store.verify(log)
    log.append(make_entries(3_000, size=500))
    log.prune_prefix(10)
    reported: list[int] = []
    store.verify(log, reported.append)
    if reported != sorted(reported) or reported[-1:] != [3_000]:
        raise RuleViolation(f"verifying entries 11 to 3000 reported the progress {reported}")


@rule("READ-04")
def describe(context: RuleContext) -> None:
    """`describe` returns the store's URL and engine, contains no password, and does not change as
    data is written.
    """
    store = context.open()
    before = store.describe()
    if not (before.url and before.engine):
        raise RuleViolation(f"the description lacks a URL or an engine: {before}")
    password = StorageURL.parse(context.backend.url(context.directory)).password
    if password and password in repr(before):
        raise RuleViolation("the description contains the password from the URL")
    store.log(make_identity()).append(make_entries(1))
    store.idle()
    assert_equal(store.describe(), before, "the description changed to")


@rule("READ-05")
def open_twice(context: RuleContext) -> None:
    """Opening a store twice in one process either gives two handles to the same data or raises a
    `StorageError`.
    """
    first = context.open()
    log, expected = first.log(make_identity()), make_entries(5)
    log.append(expected)
    try:
        second = context.open()
    except StorageError:
        return
    if second.key != first.key:
        return  # This is a separate store, as with every open of an in-memory store.
    twin = second.log(make_identity())
    more = make_entries(2, log.last_id)
    twin.append(more)
    second.close()
    assert_entries(log, [*expected, *more], "after an append through another handle")
    log.append(make_entries(1, log.last_id))  # Closing the second handle must not close the first.


@rule("READ-06", Guarantee.KILL_SAFE)
def close_after_commit(context: RuleContext) -> None:
    """A clean close immediately after a commit loses nothing, even if the store defers some writes."""
    log, expected = context.open_log(), make_entries(50, size=2_000)
    log.append(expected)
    log.truncate(30)
    log = context.reopen()
    assert_entries(log, expected[:29], "after a truncation, closing and reopening")
