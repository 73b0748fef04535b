"""A single durable node whose machine and snapshot store can be stopped or made to fail."""

import asyncio
import threading
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

from mosaik.admin.force_new import plan
from mosaik.admin.force_new.apply import apply_plan
from mosaik.machines import ApplyContext, Counter, copies_state
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.support.fakes import fast
from tests.support.members import AnyGroup, AnyMachine, Members, Settings

ONE: Final = Counter.Increment(1)
VALUE: Final = Counter.Value()
#: A single voter needs no real timeouts. Queries must outlast a gate on a busy machine.
QUICK: Final = fast(
    heartbeat_interval=0.01,
    election_timeout=0.04,
    election_timeout_jitter=0.01,
    bootstrap_delay=0.01,
    forward_timeout=10.0,
    query_timeout=10.0,
)
#: A sole voter on a real network.
ALONE: Final = Settings(network={}, consensus=QUICK)


class Gate:
    """A point at which a worker thread waits until the test opens it."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._open = threading.Event()
        self.reached = asyncio.Event()

    def __call__(self) -> None:
        self._loop.call_soon_threadsafe(self.reached.set)
        assert self._open.wait(30)

    def open(self) -> None:
        self._open.set()


class Probe(Counter):
    """A counter that counts the commands that it applies, and calls hooks halfway through snapshots."""

    def __init__(self, *, padding: int = 0) -> None:
        super().__init__()
        self.applied = 0
        self.padding = padding
        self.in_snapshot: Callable[[], None] = lambda: None
        self.in_restore: Callable[[], None] = lambda: None

    def apply(self, command: Any, context: ApplyContext) -> int:
        self.applied += 1
        return super().apply(command, context)

    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        yield from super().snapshot()
        self.in_snapshot()
        yield from (bytes([n % 256]) * 100_000 for n in range(self.padding))

    def restore(self, chunks: Iterable[bytes]) -> None:
        remaining = iter(chunks)
        value = next(remaining)
        self._value = -1
        self.in_restore()
        assert [chunk[0] for chunk in remaining] == [n % 256 for n in range(self.padding)]
        super().restore([value])


class FlakyStore(FileSnapshotStore):
    """A file store that calls hooks before and after each `put`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.before_put: Callable[[], None] = lambda: None
        self.after_put: Callable[[], None] = lambda: None

    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        await asyncio.to_thread(self.before_put)
        await super().put(name, blocks)
        await asyncio.to_thread(self.after_put)


def fail(error: Exception) -> Callable[[], None]:
    """Return a hook that raises ``error``."""

    def hook() -> None:
        raise error

    return hook


@asynccontextmanager
async def running(
    directory: Path,
    machine: AnyMachine | None = None,
    storage: Any = "sqlite",
    *,
    online: bool = True,
    **policy: Any,
) -> AsyncGenerator[AnyGroup]:
    """Run a group of one node in a data directory."""
    async with Members(directory) as members:
        member = await members.add(ALONE, directory=directory)
        async with member.join(
            machine=machine or Probe(), storage=storage, snapshots=policy
        ) as group:
            if online:
                await group.when().online()
            yield group


def force_new_cluster(directory: Path) -> None:
    """Run a forced recovery on the SQLite store of a stopped node, although it has a quorum."""
    url = f"sqlite://{directory}/sqlite.db"
    with patch.object(plan, "_require_quorum_lost"):
        assert apply_plan(plan.make_plan([url]), url)


async def fill(
    directory: Path, snapshots: int, machine: Probe | None = None, **policy: Any
) -> list[Path]:
    """Take a snapshot after every ten increments, and add five more. Return the snapshots' files."""
    async with running(directory, machine, **policy) as group:
        for _ in range(snapshots):
            await group.execute_many([ONE] * 10)
            await group.snapshot()
        await group.execute_many([ONE] * 5)
    return files(directory)


def files(directory: Path) -> list[Path]:
    """Return the files in a data directory's snapshot store, oldest first."""
    return sorted((directory / "snapshots").glob("*"))


def corrupt(file: Path) -> None:
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 1
    file.write_bytes(data)


async def pruned_index(group: AnyGroup) -> int:
    log = (await group.inspect()).log
    assert log is not None
    return log.pruned_index
