from mosaik_storage_mongodb import MongoStore
from replica_set import ReplicaSet

from mosaik.storage import Batch


async def test_size_counts_the_entries() -> None:
    with ReplicaSet(1) as servers:
        store = MongoStore(f"mongodb://{servers.hosts[0]}/test", collection="raft")
        await store.open()
        await store.write(Batch(entries=[(1, bytes(100_000))], state=b"state"))
        size = await store.size()
        await store.close()
    assert 100_000 < size < 101_000
