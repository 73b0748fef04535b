"""Two versions of a hand-written machine, and a group whose nodes restart with other code."""

from __future__ import annotations

import asyncio
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any

import msgspec
import pytest

from mosaik import Digest, Group, Since, SnapshotPolicy
from mosaik.errors import GroupTerminated
from mosaik.machines import ApplyContext, StateMachine
from mosaik.replica.apply.versions import protocol
from mosaik.replica.bonds import handshake
from mosaik.replica.bonds.versions import VersionRange
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.support.fakes import KEY, FakeNode, World, fast

AnyGroup = Group[Any, Any, Any]
AnyMachine = StateMachine[Any, Any, Any]


@contextmanager
def speaking(versions: VersionRange) -> Generator[None]:
    """Let the nodes that start meanwhile speak these versions of the protocol."""
    with pytest.MonkeyPatch.context() as patch:
        for module in (handshake, protocol):
            patch.setattr(module, "SUPPORTED", versions)
        yield


def record_without_sweeping(harness: Any, machine: Any) -> None:
    """Put other code's schema in force in a harness, and leave its work on the rows to `run_backfills`."""
    harness.restart(machine, rollout=True)
    harness._put_in_force(harness._next_spec(harness.version))


class Add(msgspec.Struct, tag="add"):
    amount: int


class AddV2(msgspec.Struct, tag="add"):
    amount: int
    times: Annotated[int, Since(2)] = 1


class AddChanged(msgspec.Struct, tag="add"):
    """`AddV2` as it would be written without a new version."""

    amount: int
    times: int = 1


class Clear(msgspec.Struct, tag="clear"):
    pass


class Total(msgspec.Struct, tag="total"):
    pass


class Cents(msgspec.Struct, tag="cents"):
    pass


class V1(StateMachine[Any, Any, int]):
    """A sum of whole amounts. ``seen`` has the version of each command that it has applied."""

    command_type: Any = Add
    query_type: Any = Total
    result_type: Any = int

    def __init__(self) -> None:
        self.total = 0
        self.seen: list[int] = []
        self.migrations: list[int] = []

    def signature(self) -> Digest:
        return Digest("sum")

    def reset(self) -> None:
        self.total = 0

    def apply(self, command: Any, context: ApplyContext) -> int:
        self.seen.append(context.version)
        self.total += command.amount
        return self.total

    def query(self, query: Any) -> int:
        return self.total

    def snapshot(self) -> Iterable[bytes]:
        return [str(self.total).encode()]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.total = int(b"".join(chunks))


class V2(V1):
    """The sum in cents. It adds a command, an argument and a query."""

    command_type: Any = AddV2 | Annotated[Clear, Since(2)]
    query_type: Any = Total | Annotated[Cents, Since(2)]

    @property
    def version(self) -> int:
        return 2

    def migrate(self, version: int) -> None:
        self.migrations.append(version)
        self.total *= 100

    def apply(self, command: Any, context: ApplyContext) -> int:
        self.seen.append(context.version)
        if isinstance(command, Clear):
            self.total = 0
        else:
            self.total += command.amount * command.times * (100 if context.version >= 2 else 1)
        return self.total


class Changed(V1):
    """Version 1 with a new field."""

    command_type: Any = AddChanged


class Node:
    """A durable member. ``group`` and ``machine`` are those of its latest start."""

    def __init__(self, host: FakeNode, directory: Path, settings: dict[str, Any]) -> None:
        self.host, self.directory, self._settings = host, directory, settings
        self.peer = host.peer
        directory.mkdir()

    def start(self, machine: AnyMachine, **settings: Any) -> AnyGroup:
        self.machine: Any = machine
        policy = SnapshotPolicy(keep=1, store=FileSnapshotStore(self.directory / "snapshots"))
        self.group: AnyGroup = (
            self.host.groups.with_key(KEY)
            .with_snapshots(policy)
            .with_state_machine(machine)
            .with_log_storage(f"sqlite:///{self.directory}/log.db")
            .with_consensus_config(
                fast(forward_timeout=5, query_timeout=5, **{**self._settings, **settings})
            )
            .join()
        )
        return self.group

    async def restart(self, machine: AnyMachine, **settings: Any) -> AnyGroup:
        await self.group.close()
        await self.start(machine, **settings).when().online()
        return self.group

    async def total_with(self, machine: V1) -> int:
        """Start the node again, and return its sum."""
        total: int = await (await self.restart(machine)).query(Total())
        return total

    async def failure(self, machine: AnyMachine, **settings: Any) -> BaseException | None:
        """Start the node, and return the error that ends its group before it is online."""
        with pytest.raises(GroupTerminated) as raised:
            await self.start(machine, **settings).when().online()
        await self.group.close()
        return raised.value.__cause__


class Nodes(list[Node]):
    """The nodes of one group."""

    def __init__(self, world: World, directory: Path) -> None:
        super().__init__()
        self._world, self._directory = world, directory
        self._settings: dict[str, Any] = {}

    async def add(self) -> Node:
        """Add a node, but do not start it."""
        directory = self._directory / str(len(self))
        self.append(Node(await self._world.node(), directory, self._settings))
        return self[-1]

    async def form(self, *machines: AnyMachine, **settings: Any) -> list[Node]:
        """Bootstrap the group, and return its nodes in the order of their machines."""
        # Some tests rely on who leads, so a pause of the process must not cause an election.
        timeout = 1.0 if len(machines) > 1 else 0.15
        self._settings = {
            "bootstrap_expect": len(machines),
            "election_timeout": timeout,
            "task_grace_period": 1.0,
            **settings,
        }
        for machine in machines:
            (await self.add()).start(machine)
        await asyncio.gather(*(node.group.when().online() for node in self))
        return list(self)

    async def by_role(self) -> list[Node]:
        """Return the nodes with the leader first."""
        leader = await self[0].group.when().leader_elected()
        return sorted(self, key=lambda node: node.peer != leader)
