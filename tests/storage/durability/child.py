"""The program that the storage tests run in child processes.

It reports each step as an unbuffered line on standard output, so an acknowledgement that the test
has read has really happened. Its entries are deterministic, so the test can recompute them.
"""

import asyncio
import gc
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from bench.stalls.loopwatch import TICK, LoopWatch
from mosaik.errors import MosaikError, StorageError, StorageFull
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import GroupLog, Store, Writer, open_storage
from tests.storage.durability.bugs import plant
from tests.storage.stores import place_of, url_of
from tests.storage.support import PEER, entries, identity


def say(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def open_(name: str, directory: str, query: str = "") -> Store:
    return open_storage(url_of(name, Path(directory), query), peer=PEER)


# -- Writing and reading a store -------------------------------------------------------------------


def _append_one(log: GroupLog[Any], size: int) -> bool:
    """Commit one batch. Print ``begin`` before it, and ``ack`` or ``failed`` after it."""
    batch = entries(size, log.last_id)
    say(f"begin {batch[-1].index}")
    try:
        log.append(batch)
    except StorageError as error:
        say(f"failed {type(error).__name__} {batch[0].index - 1}")
        return False
    say(f"ack {batch[-1].index}")
    return True


def _is_usable(store: Store) -> bool:
    """Run the store's deferred work, and return True if the store is not poisoned."""
    if store.poisoned is None:
        with suppress(StorageFull):
            store.idle()
    return store.poisoned is None


def append(name: str, directory: str, batches: str, size: str, query: str = "") -> None:
    """Append ``batches`` batches, or until one fails if that is 0. Then run commands from standard
    input.

    ``again`` appends another batch, and ``reopen`` reopens the store. The end of the input closes
    it.
    """
    store = open_(name, directory, query)
    log = store.log(identity())
    say(f"ready {log.last_id.index}")
    remaining = int(batches) or sys.maxsize
    while remaining and _append_one(log, int(size)):
        remaining -= 1
    say("idle" if _is_usable(store) else "poisoned")
    while command := sys.stdin.readline().strip():
        if command == "reopen":
            # The old handles stay alive, as they do in a node.
            store = open_(name, directory, query)
            log = store.log(identity())
            assert log.get_range(0, log.last_id.index) == entries(log.last_id.index), (
                "the entries differ from those written"
            )
            say(f"reopened {log.last_id.index}")
        else:
            _append_one(log, int(size))
    store.close()
    say("closed")


def show(name: str, directory: str) -> None:
    """Open the store and compare its entries with those that were written."""
    say("opening")
    try:
        store = open_(name, directory)
        log = store.log(identity())
    except MosaikError as error:
        say(f"refused {type(error).__name__}")
        return
    say(f"opened {log.last_id.index}")
    assert log.get_range(0, log.last_id.index) == entries(log.last_id.index), (
        "the entries differ from those written"
    )
    say("same")
    try:
        store.close()
    except MosaikError as error:
        say(f"not closed {type(error).__name__}")


def unprivileged(name: str, directory: str) -> None:
    """Try to open the store as a user without permission, and print the error."""
    open_(name, str(Path(directory, "warm"))).close()  # Import the modules while they are readable.
    if os.getuid() == 0:
        os.setgroups([])
        os.setgid(65534)
        os.setuid(65534)
    try:
        open_(name, directory)
    except MosaikError as error:
        say(f"{type(error).__name__}: {error}")


# -- Measuring event loop stalls -------------------------------------------------------------------


async def _commits(name: str, directory: str, inline: bool, count: int) -> None:
    writer = await Writer.open(lambda: open_(name, directory))
    log: GroupLog[Any] = await writer.call(lambda: writer.store.log(identity()))
    finished = asyncio.Event()
    remaining, after = count, log.last_id

    def submit() -> None:
        nonlocal after
        batch = entries(64, after, size=128)
        after = after._replace(term=1, index=batch[-1].index, checksum=batch[-1].checksum)
        if inline:
            log.append(batch)
            done(None)
        else:
            writer.write(log, WriteBatch(entries=batch), done)

    def done(error: StorageError | None) -> None:
        nonlocal remaining
        assert error is None, error
        remaining -= 1
        if remaining:
            asyncio.get_running_loop().call_soon(submit)
        else:
            finished.set()

    gc.freeze()
    watch = LoopWatch()
    await asyncio.sleep(0)  # The watch starts in the next turn.
    started = time.monotonic()
    submit()
    await finished.wait()
    took = time.monotonic() - started
    await asyncio.sleep(2 * TICK)  # The watch records the last stall.
    watch.close()
    say(" ".join(map(str, [took, *(stall.blocked for stall in watch.stalls())])))
    await writer.close()


def stall(name: str, directory: str, where: str, commits: str) -> None:
    """Run commits beside an idle event loop, and print their seconds, and those of each block of the loop."""
    asyncio.run(_commits(name, directory, where == "inline", int(commits)))


_COMMANDS: dict[str, Callable[..., None]] = {
    command.__name__: command for command in (append, show, unprivileged, stall)
}

if __name__ == "__main__":
    _, bug, command, name, directory, *rest = sys.argv
    plant(bug, name, place_of(name, Path(directory)))
    _COMMANDS[command](name, directory, *rest)
