"""The optional ``rewrite`` of an application's store."""

from contextlib import closing

import pytest

from mosaik.errors import StoragePoisoned
from mosaik.storage import Batch, open_storage
from mosaik.storage.framework.erase import erase_pruned
from mosaik.testing.storage.backend import PEER
from mosaik.testing.storage.builders import make_entries, make_identity


class Plain:
    durable = False

    def open(self) -> None:
        self.entries: dict[int, bytes] = {}
        self.record: bytes | None = None

    def state(self) -> bytes | None:
        return self.record

    def read(self, first: int, last: int) -> list[tuple[int, bytes]]:
        return [each for each in self.entries.items() if first <= each[0] <= last]

    def write(self, batch: Batch) -> None:
        for first, last in batch.delete:
            for index, _ in self.read(first, last):
                del self.entries[index]
        self.entries.update(batch.entries)
        self.record = batch.state

    def close(self) -> None:
        pass


class Rewriting(Plain):
    def rewrite(self) -> None:
        pass


class Failing(Plain):
    def rewrite(self) -> None:
        raise OSError("the sync failed")


@pytest.mark.parametrize("cls", [Plain, Rewriting])
def test_erase_tells_whether_store_was_rewritten(cls: type[Plain]) -> None:
    with closing(open_storage(own := cls(), peer=PEER)) as store:
        log = store.log(make_identity())
        log.append(make_entries(5))
        log.prune_prefix(3)
        assert erase_pruned(store.shared, log) is (cls is Rewriting)
        assert [*own.entries] == [each.index for each in log.get_range(1, 5)] == [4, 5]


def test_failed_rewrite_poisons_store() -> None:
    with closing(open_storage(Failing(), peer=PEER)) as store:
        with pytest.raises(StoragePoisoned):
            erase_pruned(store.shared, store.log(make_identity()))
        assert store.poisoned
