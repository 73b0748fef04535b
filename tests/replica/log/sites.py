"""A node on a simulated disk, whose entries a test can corrupt."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from mosaik.machines import Counter
from mosaik.storage import Capability, Description, Store
from mosaik.storage.framework.format.segments import HEAD_SIZE
from tests.groups.counters import CounterGroup
from tests.storage.support import Disk, DiskEngine, open_disk
from tests.support.fakes import KEY, FakeNode, fast


class Engine(DiskEngine):
    """An engine that claims durability. On a volatile store, a node would leave when it closes."""

    def describe(self) -> Description:
        return replace(super().describe(), capabilities=frozenset({Capability.KILL_SAFE}))


class Site:
    """A node and its disk."""

    def __init__(self, node: FakeNode, path: Path, members: int) -> None:
        self.node, self.path, self.members = node, path, members
        self.disk = Disk()

    def join(self) -> CounterGroup:
        self.store = Store(open_disk(self.disk, self.path, engine=Engine, peer=self.node.peer))
        stage = self.node.groups.with_key(KEY).with_state_machine(Counter())
        config = fast(bootstrap_expect=self.members)
        return stage.with_log_storage(self.store).with_consensus_config(config).join()

    async def close(self, group: CounterGroup) -> None:
        await group.close()
        self.store.close()

    def flip(self, index: int) -> None:
        """Flip a bit in the segment that holds an entry."""
        [log] = {log for log, first in self.disk.cache if first > 0}
        first = max(at for each, at in self.disk.cache if each == log and at <= index)
        blob = bytearray(self.disk.cache[log, first])
        blob[-1] ^= 1
        assert len(blob) > HEAD_SIZE
        self.disk.cache[log, first] = bytes(blob)
