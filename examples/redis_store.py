"""A log store on a Redis server. Its URL is `python://HOST:PORT/NAME?class=redis_store:RedisStore`.

The server needs `appendonly yes` and `appendfsync always`. "Stores of your own" in the
documentation shows how to check it.
"""

from collections.abc import Iterable
from typing import Any, cast
from urllib.parse import urlsplit

import msgspec
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from mosaik.errors import StorageLocked
from mosaik.storage import Batch


def _prefix(index: int) -> bytes:
    return index.to_bytes(8, "big")


def _bounds(first: int, last: int) -> tuple[bytes, bytes]:
    return b"[" + _prefix(first), b"(" + _prefix(last + 1)


class RedisStore:
    """Keeps the entries in a sorted set. Each member starts with its index, which orders them."""

    durable = True

    def __init__(self, url: str) -> None:
        self.url = urlsplit(url)
        self.name = self.url.path.strip("/")
        self.log_key, self.state_key = f"{self.name}:log", f"{self.name}:state"
        self.pending_key = f"{self.name}:pending"

    def open(self) -> None:
        # No retries: after a lost reply, only mosaik can decide what to write next.
        client = redis.Redis(
            host=self.url.hostname or "localhost",
            port=self.url.port or 6379,
            password=self.url.password,
            client_name=self.name,
            socket_timeout=10,
            retry=Retry(NoBackoff(), 0),
        )
        self.db = cast("Any", client)  # its methods are typed for both blocking and async use
        # The connection's name is the lock, so a killed node releases it.
        if [each["name"] for each in self.db.client_list()].count(self.name) > 1:
            self.db.close()
            raise StorageLocked(f"another client is connected as {self.name}")
        # A killed server comes back with its last write unsynced. The sync of this one covers it.
        self.db.incr(f"{self.name}:opened")
        if pending := self.db.get(self.pending_key):
            self._apply(*msgspec.msgpack.decode(pending))

    def state(self) -> bytes | None:
        state: bytes | None = self.db.get(self.state_key)
        return state

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        members = self.db.zrangebylex(self.log_key, *_bounds(first, last))
        return [(int.from_bytes(member[:8], "big"), member[8:]) for member in members]

    def write(self, batch: Batch[Any]) -> None:
        # If a crash tears a transaction, Redis 7.0 keeps its first commands in the log and runs them at a
        # later start. So one command stores the whole batch first, and `open` completes that batch.
        parts = list(batch.delete), list(batch.entries), batch.state
        self.db.set(self.pending_key, msgspec.msgpack.encode(parts))
        self._apply(*parts)

    def _apply(
        self, delete: Iterable[tuple[int, int]], entries: Iterable[tuple[int, bytes]], state: bytes
    ) -> None:
        with self.db.pipeline(transaction=True) as transaction:
            for first, last in delete:
                transaction.zremrangebylex(self.log_key, *_bounds(first, last))
            for index, data in entries:
                transaction.zremrangebylex(self.log_key, *_bounds(index, index))
                transaction.zadd(self.log_key, {_prefix(index) + data: 0})
            transaction.set(self.state_key, state)
            transaction.delete(self.pending_key)
            transaction.execute()

    def close(self) -> None:
        self.db.close()
