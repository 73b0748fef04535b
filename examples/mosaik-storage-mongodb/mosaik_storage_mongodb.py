"""A log store in a MongoDB replica set. Its URL is a connection string with `collection=NAME`."""

from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from typing import Any
from urllib.parse import urlencode

from pymongo import AsyncMongoClient, DeleteMany, InsertOne
from pymongo.asynchronous.client_session import AsyncClientSession
from pymongo.errors import ConnectionFailure, DuplicateKeyError, OperationFailure, PyMongoError
from pymongo.read_concern import ReadConcern

from mosaik.errors import ConfigError, StorageFull, StorageLocked, StorageUnavailable
from mosaik.storage import AsyncStorage, Batch, Capability

Document = dict[str, Any]

PART = 8 << 20  # A document holds 16 MiB, which is less than the largest entry needs.
WRITE_CONFLICT = 112
TRANSACTION_TOO_LARGE = 388
# Durability rests on these, so they override the URL's options.
SETTINGS: Document = {
    "w": "majority",
    "journal": True,
    "readPreference": "primary",
    "readConcernLevel": "local",
}


def key(index: int, part: int) -> bytes:
    """Return the id of one part of an entry. The ids sort like the indexes."""
    return index.to_bytes(8) + part.to_bytes(1)


def between(first: int, last: int) -> Document:
    """Return the filter for all parts of these entries."""
    return {"_id": {"$gte": key(first, 0), "$lte": key(last, 255)}}


@contextmanager
def translate_errors() -> Generator[None]:
    """Let the node wait for an election or a restart, and prune in smaller steps if it must."""
    try:
        yield
    except PyMongoError as error:
        if isinstance(error, OperationFailure) and error.code == TRANSACTION_TOO_LARGE:
            raise StorageFull(str(error)) from error
        if isinstance(error, ConnectionFailure) or error.timeout:
            raise StorageUnavailable(str(error), is_transient=True) from error
        raise


class MongoStore(AsyncStorage[Any]):
    """Keeps one node's entries in `collection`. All other options go to the driver."""

    durable = True
    conditional = True
    capabilities = frozenset(Capability)  # A server stops if it cannot sync its journal.

    def __init__(self, url: str, *, collection: str, **options: str) -> None:
        if "://" not in url:  # Without a host, this is only the URL's path.
            raise ConfigError("name the host, as in mongodb://localhost/app?collection=raft")
        query = urlencode({"timeoutMS": "30000", **options})
        self.url = f"{url}?{query}"
        self.collection = collection
        self.app_name = f"mosaik {collection}"

    async def open(self) -> None:
        self.client = AsyncMongoClient[Document](self.url, appName=self.app_name, **SETTINGS)
        self.rows = self.client.get_default_database("mosaik")[self.collection]

    async def state(self) -> bytes | None:
        # With a weaker concern, a deposed primary could answer with an old record.
        rows = self.rows.with_options(read_concern=ReadConcern("linearizable"))
        with translate_errors():
            row = await rows.find_one({"_id": "state"})
        return bytes(row["data"]) if row else None

    async def read(self, first: int, last: int) -> list[tuple[int, bytes]]:
        found: dict[int, bytes] = {}
        with translate_errors():
            async for row in self.rows.find(between(first, last)).sort("_id"):
                index = int.from_bytes(row["_id"][:8])
                found[index] = found.get(index, b"") + row["data"]
        return list(found.items())

    async def write(self, batch: Batch[Any]) -> None:
        with translate_errors():
            async with self.client.start_session() as session:
                await session.with_transaction(partial(self._apply, batch))  # It retries.

    async def _apply(self, batch: Batch[Any], session: AsyncClientSession) -> None:
        await self._swap_state(batch, session)
        ranges = [*batch.delete, *((index, index) for index, _ in batch.entries)]
        changes: list[DeleteMany | InsertOne[Document]] = []
        changes += [DeleteMany(between(first, last)) for first, last in ranges]
        for index, data in batch.entries:
            for part, start in enumerate(range(0, len(data) or 1, PART)):
                changes.append(InsertOne({"_id": key(index, part), "data": data[start:][:PART]}))
        if changes:
            await self.rows.bulk_write(changes, session=session)

    async def _swap_state(self, batch: Batch[Any], session: AsyncClientSession) -> None:
        old = {"_id": "state", "data": batch.previous_state}
        new = {"_id": "state", "data": batch.state}
        try:
            if batch.previous_state is None:
                await self.rows.insert_one(new, session=session)
            elif not (await self.rows.replace_one(old, new, session=session)).matched_count:
                raise StorageLocked(f"{self.collection} has another state record")
        except DuplicateKeyError:
            raise StorageLocked(f"{self.collection} has a state record already") from None
        except OperationFailure as error:
            if error.code == WRITE_CONFLICT:
                await self._abort_idle_transactions()
            raise

    async def _abort_idle_transactions(self) -> None:
        """End the transaction of a killed node, which would block this store for a minute."""
        idle = {"type": "idleSession", "appName": self.app_name}
        pipeline: list[Document] = [{"$currentOp": {}}, {"$match": idle}]
        async for each in await self.client.admin.aggregate(pipeline):
            await self.client.admin.command("killSessions", [{"id": each["lsid"]["id"]}])

    async def size(self) -> int:
        # The server keeps this count of uncompressed bytes, so nothing is scanned.
        shards = await self.rows.aggregate([{"$collStats": {"storageStats": {}}}])
        return sum([each["storageStats"]["size"] async for each in shards])

    async def close(self) -> None:
        await self.client.close()
