"""Two versions of a hand-written machine, and helpers for members that restart with other code."""

import itertools
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, Final, Unpack

import msgspec
import pytest

from mosaik import Digest, Since
from mosaik.errors import GroupTerminated
from mosaik.machines import ApplyContext, StateMachine
from mosaik.protocol.versions import VersionRange
from mosaik.replica.apply.versions import protocol
from mosaik.replica.bonds import handshake
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.support.members import Member, Settings

CONSENSUS: Final[dict[str, Any]] = {
    "forward_timeout": 5,
    "query_timeout": 5,
    "task_grace_period": 1.0,
}
MANUAL_UPGRADE: Final = CONSENSUS | {"auto_upgrade": False}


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


def on_sqlite(directory: Path) -> Settings:
    """Return the settings of durable members without a data directory. A snapshot prunes the whole log."""
    numbers = itertools.count()
    return Settings(
        directory=None,
        storage=lambda: f"sqlite:///{directory}/log-{next(numbers)}.db",
        snapshots={"keep": 1, "store": FileSnapshotStore(directory / "snapshots")},
        consensus=CONSENSUS,
    )


async def total_with(member: Member, machine: type[V1]) -> int:
    """Start the member again, and return its sum."""
    total: int = await (await member.restart(machine=machine)).query(Total())
    return total


async def start_error(member: Member, **changes: Unpack[Settings]) -> BaseException | None:
    """Start the member, and return the error that ends its group before it is online."""
    with pytest.raises(GroupTerminated) as raised:
        await member.start(changes)
    await member.stop()
    return raised.value.__cause__
