"""A node with a descending index that holds None, an index on a path, and a correction of many rows.

Each is once in the snapshot, and once in the log after it. A plain `StateMachine` beside it has the rules
of protocol 10 in force.

A recorder sets up its node itself, so that no change to the harness changes a recording.
"""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Annotated

from mosaik import (
    ConsensusConfig,
    Digest,
    GroupKey,
    IndexOf,
    Machine,
    Network,
    SnapshotPolicy,
    Table,
    command,
    query,
)
from mosaik.cli import main as mosaik
from mosaik.machines import StateMachine

_KEY = GroupKey.from_secret(bytes(range(32)))
_STAGES = ("snapshot", "log")


@dataclass
class Owner:
    país: str


@dataclass
class Ticket:
    stage: str
    due: int | None
    owner: Owner
    tags: list[str]


class Desk(Machine, name="desk"):
    tickets: Table[int, Ticket]
    by_due: Annotated[Table[tuple[int | None, int], int], IndexOf("tickets", "-due")]
    by_tag: Annotated[Table[tuple[str, str, int], int], IndexOf("tickets", "owner.país", "tags")]

    @command
    def file(self, ticket: Ticket) -> None:
        self.tickets[len(self.tickets)] = ticket

    @query
    def due_from(self, due: int | None) -> list[int]:
        return [key for _, key in self.by_due.range(start=(due,))]

    @query
    def tagged(self, country: str, tag: str) -> list[int]:
        return [key for _, key in self.by_tag.range(prefix=(country, tag))]


class Words(StateMachine[str, None, str]):
    """Adds a word. The empty one deletes a range without a bound, which protocol 10 ignores."""

    command_type, query_type, result_type = str, None, str

    def __init__(self):
        self.words = Table[str, None]()

    def signature(self):
        return Digest("words")

    def reset(self):
        self.words.clear()

    def apply(self, command, context):
        if command:
            self.words[command] = None
        else:
            self.words.delete_range(prefix=command)
        return command

    def query(self, query):
        return " ".join(self.words)

    def snapshot(self):
        return [self.query(None).encode()]

    def restore(self, chunks):
        self.words = Table(dict.fromkeys(b"".join(chunks).decode().split()))


@asynccontextmanager
async def _running(data_dir):
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0)
    async with asyncio.timeout(60), Network("golden", data_dir=data_dir) as network:

        def join(key, machine):
            builder = network.groups().with_key(key).with_consensus_config(config)
            builder = builder.with_snapshots(SnapshotPolicy(keep=1))
            return builder.with_state_machine(machine).with_log_storage("sqlite").join()

        groups = join(_KEY, Desk()), join(_KEY.derive("words"), Words())
        for group in groups:
            await group.when().online()
        yield network, *groups


async def record_indexes(data_dir):
    """Create the node's data directory."""
    async with _running(data_dir) as (network, desk, words):
        _KEY.write_file(key_file := data_dir / "group.key")
        for stage in _STAGES:
            for due in 1, None, 3:
                await desk.execute(Desk.file(Ticket(stage, due, Owner("es"), ["new", stage])))
            line = f"state set tickets --where stage={stage} --where due<2 --field due=2"
            line += f" --reason golden --yes --network golden --bootstrap {network.addresses[0]}"
            assert await asyncio.to_thread(mosaik, [*line.split(), f"--key-file={key_file}"]) == 0
            await words.execute_many([stage, ""])
            if stage == "snapshot":
                await desk.snapshot()
                await words.snapshot()


async def check_indexes(data_dir):
    """Assert that the node has what was recorded, and sorts a new record among the recorded ones."""
    async with _running(data_dir) as (_, desk, words):
        assert not (await desk.inspect()).sweeps, "the indexes must be read, not built again"
        assert await desk.query(Desk.due_from(None)) == [1, 4, 2, 5, 0, 3]
        assert await desk.query(Desk.due_from(2)) == [0, 3]
        assert await desk.query(Desk.due_from(1)) == []
        assert await desk.query(Desk.tagged("es", "log")) == [3, 4, 5]
        await desk.execute(Desk.file(Ticket("later", 3, Owner("es"), ["new"])))
        assert await desk.query(Desk.due_from(3)) == [2, 5, 6, 0, 3]
        assert await desk.query(Desk.tagged("es", "new")) == [*range(7)]
        assert await words.query(None) == "log snapshot"
