"""A member with a durable log, beside the raw engine plus a member in memory."""

import asyncio
import os
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

from bench.features.member import one_member
from bench.features.row import Row, Rows, require, same
from examples.journal import Journal
from mosaik import EncryptionKey, Group, Machine, command, query

type _Pairs = list[tuple[int, bytes]]


class Blobs(Machine, name="blobs"):
    last: bytes = b""
    puts: int = 0

    @command
    def put(self, data: bytes) -> None:
        self.last = data
        self.puts += 1

    @query
    def count(self) -> int:
        return self.puts


def _raw_engine(backend: str) -> tuple[Callable[[_Pairs], None], Callable[[], list[Any]]]:
    """Return a function that stores entries with one sync, and one that reads them all."""
    if backend == "lmdb":
        environment = require("lmdb").open("raw", map_size=4 << 30)

        def put_all(pairs: _Pairs) -> None:
            with environment.begin(write=True) as transaction:
                transaction.cursor().putmulti([(at.to_bytes(8), data) for at, data in pairs])

        return put_all, lambda: [*environment.begin().cursor()]
    if backend == "rocksdb":
        rocksdict = require("rocksdict")
        database = rocksdict.Rdict("raw", rocksdict.Options(raw_mode=True))
        (synced := rocksdict.WriteOptions()).sync = True

        def write_batch(pairs: _Pairs) -> None:
            batch = rocksdict.WriteBatch(raw_mode=True)
            for at, data in pairs:
                batch.put(at.to_bytes(8), data)
            database.write(batch, synced)

        return write_batch, lambda: [*database.items()]
    (journal := Journal("raw")).open()
    if backend == "sqlite":
        journal.db.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")

    def insert(pairs: _Pairs) -> None:
        with journal.db:
            journal.db.executemany("REPLACE INTO entries VALUES (?, ?)", pairs)

    return insert, lambda: [*journal.read(0, 2**62)]


async def _put(group: Group[Any, Any, Any], values: list[bytes]) -> None:
    """Each value gets a new beginning, because a command that changes nothing would log nothing."""
    await asyncio.gather(*(group.execute(Blobs.put(os.urandom(8) + it)) for it in values))


async def rows(backend: str, is_encrypted: bool = False) -> Rows:
    append, read = _raw_engine(backend)
    key, indexes = EncryptionKey.generate() if is_encrypted else None, count(1)
    small, against = [os.urandom(128) for _ in range(64)], "raw engine, group in memory"

    def member() -> AbstractAsyncContextManager[Group[Any, Any, Any]]:
        store = Journal("journal.db") if backend == "journal" else backend
        return one_member(Blobs(), store, data_dir=Path("data"), encryption_key=key)

    async def restart() -> object:
        async with member() as group:
            return await group.query(Blobs.count())

    async def read_and_start() -> object:
        async with one_member(Blobs()) as group:
            return await group.query(Blobs.count()) + len(read())

    async with member() as group:
        for _ in range(100):
            await _put(group, small)
            append([(next(indexes), it) for it in small])
    yield Row("replay-6400", restart, read_and_start, against)

    async with member() as group, one_member(Blobs()) as in_memory:

        async def put_raw(values: list[bytes]) -> None:
            append([(next(indexes), it) for it in values])
            await _put(in_memory, values)

        async def check(*_: object) -> bool:
            return same(await group.query(Blobs.count()), len(read()))

        for name, values in ("1", small[:1]), ("64", small), ("1MiB", [os.urandom(1 << 20)]):
            sides = partial(_put, group, values), partial(put_raw, values)
            yield Row(f"execute-{name}", *sides, against, check)
