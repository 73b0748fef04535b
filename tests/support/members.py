"""The harness for a group in this process: real members on in-memory links. The fixture is ``members``.

A feature adds functions over `Member`, and no harness of its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from mosaik import Group, SnapshotPolicy
from mosaik.machines import Counter, StateMachine
from tests.groups.fakes import KEY, FakeNode, World, fast


@dataclass(eq=False)
class Member:
    """A node with a data directory. A test may change its settings for the next start.

    Attributes:
        machine: Returns a new state machine for each start.
        storage: What ``with_log_storage`` gets.
        consensus: Arguments of `ConsensusConfig`.
        snapshots: Arguments of `SnapshotPolicy`.
        backup: The URL of the continuous backup.
        group: The handle of the last start.
    """

    node: FakeNode
    directory: Path
    machine: Callable[[], StateMachine[Any, Any, Any]] = Counter
    storage: Any = "sqlite"
    consensus: dict[str, Any] = field(default_factory=dict[str, Any])
    snapshots: dict[str, Any] = field(default_factory=dict[str, Any])
    backup: str | None = None
    group: Group[Any, Any, Any] = field(init=False, repr=False)

    def join(self) -> Group[Any, Any, Any]:
        """Join the group, without waiting for it."""
        self.group = (
            self.node.groups.with_key(KEY)
            .with_snapshots(SnapshotPolicy(**self.snapshots))
            .with_backup(self.backup, interval=0.05)
            .with_state_machine(self.machine())
            .with_log_storage(self.storage)
            .with_consensus_config(fast(**self.consensus))
            .join()
        )
        return self.group

    async def start(self) -> Group[Any, Any, Any]:
        """Join the group, and wait until this member is online."""
        await self.join().when().online()
        return self.group

    async def stop(self) -> None:
        """Close the group gracefully. For a crash, use ``node.crash()``."""
        await self.group.close()


class Members(list[Member]):
    """The members of one group."""

    def __init__(self, world: World, directory: Path) -> None:
        super().__init__()
        self.world = world
        self._directory = directory
        self._voters = 1
        self._settings: dict[str, Any] = {}

    async def add(self, **settings: Any) -> Member:
        """Add a member with the settings of `form`, and then these. Do not start it."""
        node = await self.world.node()
        node.data_dir = self._directory / f"member-{len(self)}"
        node.data_dir.mkdir()
        member = Member(node, node.data_dir, **{**self._settings, **settings})
        member.snapshots = {**member.snapshots}
        member.consensus = {
            "bootstrap_expect": self._voters,
            "forward_timeout": 20,
            # Tests rely on who leads, so a pause of the process must not cause an election.
            "election_timeout": 1.0 if self._voters > 1 else 0.15,
            **member.consensus,
        }
        self.append(member)
        return member

    async def form(self, voters: int, **settings: Any) -> list[Member]:
        """Bootstrap the group with these settings of `Member`. Return the members, the leader first."""
        self._voters, self._settings = voters, settings
        for _ in range(voters):
            await self.add()
        await asyncio.gather(*(member.start() for member in self))
        leader = await self[0].group.when().leader_elected()
        return sorted(self, key=lambda member: member.node.peer != leader)
