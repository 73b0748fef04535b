"""The conformance rules for snapshot stores, as a pytest base class."""

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from mosaik.errors import SnapshotUnavailable
from mosaik.storage.snapshots import SnapshotStore
from mosaik.testing.storage.errors import RuleViolation

type _Rule = Callable[[SnapshotStore], Awaitable[None]]

_MIB: Final = 1 << 20
#: The largest block that `get` may yield.
_MAX_BLOCK: Final = 16 * _MIB
#: This many MiB make a store write something before `put` ends, even if it buffers a whole S3 part.
_LARGE: Final = 9


def _with_store(
    rule: Callable[[Any, SnapshotStore], Awaitable[None]],
) -> Callable[[Any, Path], None]:
    """Turn a coroutine that takes an open store into a test that needs no asyncio plugin."""

    def test(self: Any, tmp_path: Path) -> None:
        self._run(tmp_path, partial(rule, self))

    test.__doc__ = rule.__doc__
    return test


class SnapshotStoreConformance(ABC):
    """A pytest base class with one test per rule of the `SnapshotStore` protocol.

    ```python
    from mosaik.storage.snapshots import open_snapshot_store
    from mosaik.testing.storage import SnapshotStoreConformance

    class TestMine(SnapshotStoreConformance):
        def open_store(self, directory):
            return open_snapshot_store(f"mine://{directory}", data_dir=None)
    ```

    Each test gets a new directory. A store on a server must derive its location from that directory's path,
    so that it starts empty, and finds its objects when the test opens it again.

    The rules do not simulate a power failure. Test separately that `put` syncs what it writes.
    """

    @abstractmethod
    def open_store(self, directory: Path) -> SnapshotStore:
        """Return the store that belongs to a directory. Each test has a new, empty directory."""

    def _run(self, directory: Path, rule: _Rule) -> None:
        async def run() -> None:
            store = self.open_store(directory)
            try:
                await rule(store)
            finally:
                await store.close()

        asyncio.run(run())

    @_with_store
    async def test_get_returns_what_put_stored(self, store: SnapshotStore) -> None:
        """`get` returns the bytes of the latest `put`, even if there are none."""
        for blocks in ([b"one", b"", b"two"], [b"x"], []):
            await store.put("a-1_B.snap", _stream(*blocks))
            await _require_content(store, "a-1_B.snap", b"".join(blocks))

    @_with_store
    async def test_get_starts_at_offset(self, store: SnapshotStore) -> None:
        """`get` skips `offset` bytes, and yields nothing at or after the end."""
        await store.put("a", _stream(b"012", b"345"))
        for offset in (1, 3, 5, 6, 7):
            await _require_content(store, "a", b"012345"[offset:], offset)

    @_with_store
    async def test_get_yields_large_object_in_bounded_blocks(self, store: SnapshotStore) -> None:
        """No block exceeds 16 MiB, whatever the blocks of `put` were."""
        content = random.Random(0).randbytes(_MIB + 1) * 17
        await store.put("a", _stream(content[:-5], content[-5:]))
        await _require_content(store, "a", content[3:], 3)

    @_with_store
    async def test_get_of_missing_object_raises(self, store: SnapshotStore) -> None:
        """`get` raises `SnapshotUnavailable` for an object that does not exist."""
        with suppress(SnapshotUnavailable):
            await _read(store, "missing")
            raise RuleViolation("get() of a missing object did not raise SnapshotUnavailable")

    @_with_store
    async def test_names_match_prefix(self, store: SnapshotStore) -> None:
        """`names` matches a prefix by characters, and an unused store has no names."""
        await _require_names(store, "", [])
        for name in ("b-1", "a-2", "a-10", "ba-1"):
            await store.put(name, _stream(b"x"))
        await _require_names(store, "a-", ["a-10", "a-2"])
        await _require_names(store, "", ["a-10", "a-2", "b-1", "ba-1"])

    @_with_store
    async def test_delete_removes_only_its_object(self, store: SnapshotStore) -> None:
        """`delete` removes one object, and accepts one that does not exist."""
        for name in ("a", "ab"):
            await store.put(name, _stream(b"x"))
        for _ in range(2):
            await store.delete("a")
            await _require_names(store, "", ["ab"])

    @_with_store
    async def test_put_in_progress_is_invisible(self, store: SnapshotStore) -> None:
        """An object appears when `put` ends. Cleaning up another prefix meanwhile does not harm it."""

        async def observe() -> None:
            await _require_names(store, "", [])
            await store.delete_partial("b")

        await store.put("a", _large(then=observe))
        await _require_content(store, "a", bytes(_LARGE * _MIB))

    @_with_store
    async def test_failed_put_changes_nothing(self, store: SnapshotStore) -> None:
        """If the blocks raise, the caller gets that error and the previous object stays."""
        error = ConnectionResetError("the source of the blocks failed")

        async def fail() -> None:
            raise error

        await store.put("a", _stream(b"old"))
        (outcome,) = await asyncio.gather(store.put("a", _large(then=fail)), return_exceptions=True)
        if outcome is not error:
            raise RuleViolation(f"put() ended with {outcome!r} instead of {error!r}")
        await _require_names(store, "", ["a"])
        await _require_content(store, "a", b"old")

    @_with_store
    async def test_cancelled_put_publishes_nothing(self, store: SnapshotStore) -> None:
        """A `put` that is cancelled while it waits for a block publishes nothing."""

        async def cancel() -> None:
            put.cancel()
            await asyncio.Event().wait()

        put: asyncio.Task[None] = asyncio.create_task(store.put("a", _large(then=cancel)))
        await asyncio.wait([put])
        if not put.cancelled():
            raise RuleViolation(f"a cancelled put() ended with {put.exception()!r}")
        await _require_names(store, "", [])

    @_with_store
    async def test_delete_partial_keeps_complete_objects(self, store: SnapshotStore) -> None:
        """`delete_partial` deletes no complete object, whatever its name, and accepts an unused store."""
        await store.delete_partial("a")
        for name in ("a", "a.partial", "a.tmp"):
            await store.put(name, _stream(b"x"))
        await store.delete_partial("a")
        await _require_names(store, "", ["a", "a.partial", "a.tmp"])

    def test_durable_store_keeps_objects_when_reopened(self, tmp_path: Path) -> None:
        """A store that declares `durable` has its objects after it is closed and opened again."""

        async def read(store: SnapshotStore) -> None:
            if store.durable:
                await _require_names(store, "", ["a"])
                await _require_content(store, "a", b"x")

        self._run(tmp_path, lambda store: store.put("a", _stream(b"x")))
        self._run(tmp_path, read)


async def _stream(*blocks: bytes) -> AsyncGenerator[bytes]:
    for block in blocks:
        yield block


async def _large(*, then: Callable[[], Awaitable[None]]) -> AsyncGenerator[bytes]:
    for _ in range(_LARGE):
        yield bytes(_MIB)
    await then()


async def _read(store: SnapshotStore, name: str, offset: int = 0) -> list[bytes]:
    async with aclosing(store.get(name, offset)) as blocks:
        return [block async for block in blocks]


async def _require_content(
    store: SnapshotStore, name: str, expected: bytes, offset: int = 0
) -> None:
    blocks = await _read(store, name, offset)
    if any(type(block) is not bytes or len(block) > _MAX_BLOCK for block in blocks):
        raise RuleViolation("get() must yield bytes, at most 16 MiB at a time")
    content = b"".join(blocks)
    if content != expected:
        raise RuleViolation(
            f"get({name!r}, {offset}) returned {len(content)} bytes starting with {content[:8]!r}, "
            f"not {len(expected)} starting with {expected[:8]!r}"
        )


async def _require_names(store: SnapshotStore, prefix: str, expected: list[str]) -> None:
    names = sorted(await store.names(prefix))
    if names != expected:
        raise RuleViolation(f"names({prefix!r}) returned {names}, not {expected}")
