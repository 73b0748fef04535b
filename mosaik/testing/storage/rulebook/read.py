"""READ: reading beside the writer, from a closed store, and of everything."""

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
from mosaik.testing.storage.rulebook.assertions import assert_raises, view_of

__all__: list[str] = []

#: Batches that are written while somebody reads, and the entries of each.
_BATCHES: Final = 40
_EACH: Final = 7


@rule(
    "READ-01", "Who reads between two commits sees whole batches, and all that were acknowledged."
)
def beside_the_writer(context: RuleContext) -> None:
    asyncio.run(_read_while_written(context))


async def _read_while_written(context: RuleContext) -> None:
    total = _BATCHES * _EACH
    writer = await Writer.open(context.open)
    try:
        log = await writer.call(lambda: writer.store.log(make_identity()))
        outcomes: list[StorageError | None] = []
        written = make_entries(total, size=300)
        for at in range(0, total, _EACH):
            writer.write(log, WriteBatch(entries=written[at : at + _EACH]), outcomes.append)
            minimum = len(outcomes) * _EACH
            seen = len((await writer.call(lambda: view_of(log))).entries)
            if seen % _EACH or seen < minimum:
                raise RuleViolation(
                    f"with {minimum} entries acknowledged in batches of {_EACH}, {seen} are seen"
                )
    finally:
        await writer.close()
    if outcomes != [None] * _BATCHES:
        raise RuleViolation(f"{_BATCHES} batches were written, and their outcomes are {outcomes}")


@rule("READ-02", "A closed store says so, to every call; closing it twice is no mistake.")
def closed(context: RuleContext) -> None:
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
        with assert_raises(StorageClosed, f"{name} of a closed store"):
            call()


@rule("READ-03", "verify reads a whole log, and tells on the way how far it is.")
def verified(context: RuleContext) -> None:
    store = context.open()
    log = store.log(make_identity())
    store.verify(log)
    log.append(make_entries(3_000, size=500))
    log.prune_prefix(10)
    reported: list[int] = []
    store.verify(log, reported.append)
    if reported != sorted(reported) or reported[-1:] != [3_000]:
        raise RuleViolation(f"verifying entries 11 to 3000 it told of {reported}")


@rule(
    "READ-04", "A store describes itself: where it is, without a password, its engine, its promise."
)
def described(context: RuleContext) -> None:
    store = context.open()
    before = store.describe()
    if not (before.url and before.engine):
        raise RuleViolation(f"the store describes itself as {before}")
    password = StorageURL.parse(context.backend.url(context.directory)).password
    if password and password in repr(before):
        raise RuleViolation("the password of its URL can be read in what the store says of itself")
    store.log(make_identity()).append(make_entries(1))
    store.idle()
    if store.describe() != before:
        raise RuleViolation(f"{before} has become {store.describe()}")


@rule("READ-05", "Two openings of a store in one process show one store, or the second is refused.")
def shared(context: RuleContext) -> None:
    first = context.open()
    log, expected = first.log(make_identity()), make_entries(5)
    log.append(expected)
    try:
        second = context.open()
    except StorageError:
        return
    if second.key != first.key:
        return  # another store, as each opening of one in memory is
    twin = second.log(make_identity())
    more = make_entries(2, log.last_id)
    twin.append(more)
    second.close()
    if view_of(log).entries != (*expected, *more):
        raise RuleViolation(
            f"an entry appended through one opening is not seen by the other: {view_of(log)}"
        )
    log.append(make_entries(1, log.last_id))  # the first is still open


@rule(
    "READ-06",
    "What was written late is there after a clean close without anybody waiting.",
    Guarantee.KILL_SAFE,
)
def closed_at_once(context: RuleContext) -> None:
    log, expected = context.open_log(), make_entries(50, size=2_000)
    log.append(expected)
    log.truncate(30)
    log = context.reopen()
    if view_of(log).entries != tuple(expected[:29]):
        raise RuleViolation(
            f"closed right after a truncation to 29 entries, it shows {view_of(log)}"
        )
