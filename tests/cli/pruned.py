"""A stopped node whose log is pruned, built without running a group."""

import asyncio
import random
from collections.abc import AsyncIterator, Generator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.hard_state import (
    LOG_FORMAT,
    HardState,
    LogId,
    SnapshotMetadata,
    SnapshotRef,
    WriteBatch,
)
from mosaik.primitives.membership import Configuration, Member, Replica, Role, configuration_codec
from mosaik.storage import GroupLog, open_storage
from mosaik.storage.offline import open_offline
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.file import FileSnapshotStore
from mosaik.transport.identity import Identity
from tests.storage.stores import require
from tests.storage.support import end_of, entries, identity

CLUSTER_ID = b"h" * 32
#: The second chunk does not compress, so it fills several frames of a backup.
CHUNKS = [b"first", random.Random(0).randbytes(300_000), b"", b"last"]
LAST = 100
TIME_MS = 8
#: Voters that are lost, so that the stores of a test are never a quorum.
MEMBERS = Configuration(
    tuple(Member(Replica(bytes([n]) * 32, bytes([n]) * 16, 0), Role.VOTER) for n in (1, 2, 3))
)
METADATA = SnapshotMetadata(CLUSTER_ID, TIME_MS, ((1, MEMBERS),), bootstrapped=2, first_command=3)


class Node:
    """A data directory with a node key."""

    def __init__(self, directory: Path, snapshots: Path | None = None) -> None:
        require("sqlite")
        self.directory, self.snapshots = directory, snapshots or directory / "snapshots"
        self.url = f"sqlite://{directory}/sqlite.db"
        with closing(Identity.in_directory(directory)) as node:
            self.peer = bytes(node.peer)

    def fill(
        self, pruned: int = 40, snapshots: tuple[int, ...] = (40, 60), last: int = LAST
    ) -> Node:
        """Write a log with these snapshots. All such logs have the same entries."""
        first = seal(EntryKind.CONFIG, 1, 1, 7, configuration_codec.encode(MEMBERS), 0)
        run = [first, seal(EntryKind.BOOTSTRAPPED, 2, 1, 7, b"", first.checksum)]
        run += entries(last - 2, after=end_of(run), term=2, size=50, time_ms=TIME_MS)
        hard_state = HardState(
            term=2,
            store=self.peer[:16],
            cluster_id=CLUSTER_ID,
            configs=(1,),
            bootstrapped=2,
            log_format=LOG_FORMAT,
            first_command=3,
        )
        with closing(open_storage(self.url, peer=self.peer)) as store:
            log = store.log(identity(peer=self.peer))
            log.write(WriteBatch(hard_state=hard_state, reset_to=LogId(), entries=run))
            for index in snapshots:
                write = self._archive(log).write(end_of(run[:index]), METADATA, _chunks())
                log.write(WriteBatch(snapshot=asyncio.run(write)))
            log.prune_prefix(pruned)
        return self

    @contextmanager
    def log(self, url: str = "") -> Generator[GroupLog[Any]]:
        with open_offline(url or self.url) as store:
            (only,) = store.logs()
            yield store.log(only)

    def files(self) -> list[Path]:
        """Return the snapshot files, oldest first."""
        return sorted(self.snapshots.glob("*.snap"))

    def check(self, url: str = "") -> SnapshotRef:
        """Assert that the log's snapshot holds `CHUNKS` and agrees with the log, and return it."""

        async def read(archive: SnapshotArchive, ref: SnapshotRef) -> list[bytes]:
            return [chunk async for chunk in archive.read(ref)]

        with self.log(url) as log:
            ref = log.snapshot
            assert ref is not None
            assert asyncio.run(read(self._archive(log), ref)) == CHUNKS
            assert ref.metadata.cluster_id == log.hard_state.cluster_id
            assert ref.metadata.configs == METADATA.configs
            assert log.last_pruned.index <= ref.last_included.index <= log.last_id.index
            return ref

    def _archive(self, log: GroupLog[Any]) -> SnapshotArchive:
        store = FileSnapshotStore(self.snapshots)
        return SnapshotArchive(store, group=log.identity.group, peer=self.peer)


def spoil(how: str, *files: Path) -> None:
    """Make snapshot files "missing" or "corrupt"."""
    for file in files:
        if how == "missing":
            file.unlink()
        else:
            data = bytearray(file.read_bytes())
            data[len(data) // 2] ^= 1
            file.write_bytes(data)


async def _chunks() -> AsyncIterator[bytes]:
    for chunk in CHUNKS:
        yield chunk
