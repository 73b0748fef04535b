"""Members of a real group on in-memory links, whose snapshot messages a test can watch and drop."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

from mosaik import SnapshotPolicy
from mosaik.machines import Counter
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.bonds.wire import SnapshotMessage
from mosaik.replica.snapshots.transfer import SnapshotTransfers
from tests.replica.snapshots.harness import ONE, VALUE, AnyGroup, FlakyStore, files
from tests.support.fakes import KEY, FakeNode, World, fast
from tests.support.probes import replica_of, view_of
from tests.waiting import until

#: Bytes that do not compress, so that a snapshot takes several windows.
BALLAST: Final = random.Random(0).randbytes(200_000)


class Heavy(Counter):
    """A counter with large snapshots."""

    def __init__(self) -> None:
        super().__init__()
        self.restores = 0

    def snapshot(self) -> Iterable[bytes]:
        return [*super().snapshot(), BALLAST]

    def restore(self, chunks: Iterable[bytes]) -> None:
        value, ballast = chunks
        assert ballast == BALLAST
        self.restores += 1
        super().restore([value])


class Member:
    """A node, with its log and its snapshots in a directory.

    Attributes:
        received: The snapshot messages that have arrived since the last start.
        drop: Decides which of them are lost.
    """

    def __init__(self, node: FakeNode, directory: Path, voters: int, **policy: Any) -> None:
        self.node, self.directory, self.voters = node, directory, voters
        self.store = FlakyStore(directory / "snapshots")
        store = self.store if node.durable else None
        self.policy: dict[str, Any] = {"keep": 1, "store": store, **policy}
        self.storage: Any = f"sqlite:///{directory}/log.db" if node.durable else "memory"
        self.drop: Callable[[SnapshotMessage], object] = lambda _: False
        directory.mkdir()

    def start(self) -> AnyGroup:
        self.machine = Heavy()
        self.received: list[Any] = []
        # The tests rely on who leads, so a pause of the process must not cause an election.
        timeout = 1.0 if self.voters > 1 else 0.15
        config = fast(bootstrap_expect=self.voters, forward_timeout=20, election_timeout=timeout)
        self.group: AnyGroup = (
            self.node.groups.with_key(KEY)
            .with_snapshots(SnapshotPolicy(**self.policy))
            .with_state_machine(self.machine)
            .with_log_storage(self.storage)
            .with_consensus_config(config)
            .join()
        )
        deliver = self.transfers.on_message

        def on_message(bond: Bond, message: SnapshotMessage) -> None:
            self.received.append(message)
            if not self.drop(message):
                deliver(bond, message)

        self.transfers.on_message = on_message  # type: ignore[method-assign]
        return self.group

    @property
    def transfers(self) -> SnapshotTransfers:
        return replica_of(self.group).transfers

    @property
    def files(self) -> list[Path]:
        return files(self.directory)

    @property
    def pruned_index(self) -> int:
        view = view_of(self.group)
        return view.pruned_index if view is not None else 0

    def messages(self, kind: type[Any]) -> list[Any]:
        return [message for message in self.received if isinstance(message, kind)]

    async def value(self) -> int:
        """Wait until the member is online, and return its counter."""
        await self.group.when().online()
        value: int = await self.group.query(VALUE)
        return value

    async def until_downloading(self, offset: int = 1) -> None:
        await until(lambda: (each := self.transfers.download) and each.offset >= offset)


class Members(list[Member]):
    """The members of one group."""

    def __init__(self, world: World, directory: Path) -> None:
        super().__init__()
        self.world, self._directory = world, directory
        self._voters = 1

    async def add(self, *, durable: bool = True, **policy: Any) -> Member:
        """Add a member, but do not start it."""
        node = await self.world.node(durable=durable)
        self.append(Member(node, self._directory / str(len(self)), self._voters, **policy))
        return self[-1]

    async def form(self, voters: int, **options: Any) -> list[Member]:
        """Bootstrap the group, and return its members with the leader first."""
        self._voters = voters
        for _ in range(voters):
            (await self.add(**options)).start()
        await asyncio.gather(*(member.group.when().online() for member in self))
        leader = await self[0].group.when().leader_elected()
        return sorted(self, key=lambda member: member.node.peer != leader)


async def count_and_prune(*members: Member, count: int = 10) -> int:
    """Increment the counter, and let each member prune its log up to there. Return that index."""
    index = [await members[0].group.execute(ONE) for _ in range(count)][-1]
    for member in members:
        await member.group.when().committed().reaches(index)
        await member.group.snapshot()
        await until(lambda: member.pruned_index >= index)  # noqa: B023 - awaited at once
    return int(index)
