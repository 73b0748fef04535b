"""Made-up logs, and the objects of a continuous backup that hold their parts."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from pathlib import Path
from typing import Any

from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import HardState, LogId, SnapshotMetadata
from mosaik.storage.backup.bucket.bucket import Bucket
from mosaik.storage.backup.bucket.coverage import Coverage
from mosaik.storage.backup.bucket.names import BackupObject
from mosaik.storage.backup.bucket.run_format import RunHeader
from mosaik.storage.backup.checked import check_backup
from mosaik.storage.backup.format import BackupEncoder, BackupHeader, LogHeader
from mosaik.storage.contract import LogIdentity
from mosaik.storage.framework.state import log_id_of
from mosaik.storage.snapshots.format import Encoder, Header

GROUP, CLUSTER, PEER = b"g" * 32, b"c" * 32, b"p" * 32


class Log:
    """Entry N has the log time N seconds and the payload ``<N>``. From ``fork`` on, the payloads differ."""

    def __init__(self, count: int = 100, *, fork: int = 0, padding: bytes = b"") -> None:
        self.entries: list[Entry[Any]] = []
        for index in range(1, count + 1):
            payload = (b"(%d)" if 0 < fork <= index else b"<%d>") % index + padding
            previous = self.id_at(index - 1).checksum
            self.entries.append(seal(EntryKind.COMMAND, index, 1, index * 1000, payload, previous))

    def id_at(self, index: int) -> LogId:
        return log_id_of(self.entries[index - 1]) if index else LogId()

    async def put_run(self, bucket: Bucket, after: int, last: int) -> BackupObject:
        return await bucket.put_run(RunHeader(GROUP, CLUSTER), self.entries[after:last])

    async def put_runs(self, bucket: Bucket, *cuts: tuple[int, int]) -> list[BackupObject]:
        return [await self.put_run(bucket, *cut) for cut in cuts]

    async def put_base(
        self, bucket: Bucket, after: int, last: int, chunks: Sequence[bytes] = (b"state",)
    ) -> BackupObject:
        stored, snapshot = b"", None
        if after:
            metadata = SnapshotMetadata(CLUSTER, after * 1000)
            writer = Encoder(Header(GROUP, self.id_at(after), metadata))
            for chunk in chunks:
                writer.add(chunk)
            stored = writer.start() + writer.finish()
            snapshot = writer.ref("snapshot")
        header = LogHeader(
            LogIdentity(group=GROUP, peer=PEER, key=bytes(32)),
            HardState(term=1, cluster_id=CLUSTER),
            self.id_at(after),
            self.id_at(last),
            snapshot=snapshot,
        )

        async def frames() -> AsyncGenerator[bytes]:
            encoder = BackupEncoder()
            yield encoder.start(BackupHeader(0, "", "", PEER, hot=True))
            yield encoder._log_frame(header)
            for frame in encoder._snapshot_frames(stored):
                yield frame
            if last > after:
                yield encoder._entries_frame(self.entries[after:last])
            yield encoder.finish()

        return await bucket.put_base(header, last * 1000, frames())


async def put_backup(bucket: Bucket, path: Path) -> BackupObject:
    """Store the unencrypted backup of a running group as a base."""
    contents = check_backup(path)
    (header,), (end,) = contents.logs, contents.ends.values()

    async def frames() -> AsyncGenerator[bytes]:
        yield await asyncio.to_thread(path.read_bytes)

    return await bucket.put_base(header, end.time_ms, frames())


async def coverage_of(bucket: Bucket) -> Coverage:
    return Coverage(await bucket.list())


async def cuts_of(bucket: Bucket) -> list[tuple[int, int]]:
    """Return the indices of both ends of each object."""
    return [(each.after, each.last) for each in await bucket.list()]


async def stored_bytes(bucket: Bucket, stored: BackupObject) -> bytes:
    return b"".join([block async for block in bucket.store.get(stored.name)])


async def overwrite(bucket: Bucket, name: str, data: bytes) -> None:
    async def blocks() -> AsyncGenerator[bytes]:
        yield data

    await bucket.store.put(name, blocks())


async def corrupt(bucket: Bucket, stored: BackupObject) -> None:
    await overwrite(bucket, stored.name, (await stored_bytes(bucket, stored))[:-1])
