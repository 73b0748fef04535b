"""A short log on a simulated disk, whose entries a test can corrupt."""

from pathlib import Path
from typing import Any

from mosaik.primitives.entry import HEADER_SIZE, Entry, EntryKind, seal
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.membership import Configuration, Member, Replica, Role, configuration_codec
from mosaik.primitives.position import IndexRange
from mosaik.storage.framework.format.segments import HEAD_SIZE
from mosaik.storage.framework.store import EngineStore
from tests.storage.support import PEER, Disk, end_of, entries, hard, identity, open_disk

LOG = identity().group
COUNT = 12
#: The offsets at which an entry is corrupted. A corrupt index also hides the rest of the segment.
PAYLOAD, INDEX = HEADER_SIZE + 1, 15


class StoredLog:
    """A stored log of twelve entries, whose first entry configures two voters."""

    def __init__(self, path: Path, per_segment: int = 1) -> None:
        self.path, self.disk = path, Disk()
        store = open_disk(self.disk, path)
        log = store.log(identity())
        voters = [Replica(PEER, log.hard_state.store, 0), Replica(b"q" * 32, b"s" * 16, 0)]
        members = Configuration(tuple(Member(voter, Role.VOTER) for voter in voters))
        payload = configuration_codec.encode(members)
        first: Entry[Any] = seal(EntryKind.CONFIG, 1, 1, 1, payload, 0)
        self.run = [first, *entries(8, end_of([first]))]
        self.run += entries(COUNT - 9, end_of(self.run), term=2)
        for at in range(0, COUNT, per_segment):
            log.append(self.run[at : at + per_segment])
        log.write(WriteBatch(hard_state=hard(log, term=2, configs=(1,))))
        store.close()

    def flip(self, index: int, byte: int = PAYLOAD) -> None:
        first = max(start for log, start in self.disk.cache if log == LOG and start <= index)
        blob = bytearray(self.disk.cache[LOG, first])
        before = sum(len(entry.sealed) for entry in self.run[first - 1 : index - 1])
        blob[HEAD_SIZE + before + byte] ^= 1
        self.disk.cache[LOG, first] = bytes(blob)

    def open(self) -> EngineStore:
        return open_disk(self.disk, self.path)

    def mark_faulty(self, *corrupt: int, byte: int = PAYLOAD) -> EngineStore:
        """Corrupt entries, open the log with the first of them marked faulty, and raise the term."""
        for index in reversed(corrupt):
            self.flip(index, byte)
        store = self.open()
        assert store.repairs.mark_faulty(identity(), corrupt[0])
        log = store.log(identity())
        assert log.suspect == IndexRange(corrupt[0], COUNT)
        log.write(WriteBatch(hard_state=hard(log, term=7)))
        return store


def stored_entries(store: EngineStore, first: int) -> list[Entry[Any]]:
    return store.repairs.read_for_repair(identity(), first, 1 << 20)
