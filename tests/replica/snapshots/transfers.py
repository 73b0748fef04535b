"""Members with large snapshots, whose transfers a test can watch and disturb."""

import random
from collections.abc import Callable, Iterable
from typing import Any, Final

from mosaik.machines import Counter
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.bonds.wire import SnapshotMessage
from mosaik.replica.snapshots.transfer import SnapshotTransfers
from tests.replica.snapshots.sole_voter import ONE, VALUE, FlakyStore
from tests.support.members import Member, Members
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


class Tap:
    """Intercepts the snapshot messages that a member receives, until its group closes.

    Attributes:
        received: The messages that have arrived.
        drop: Decides which of them are lost.
    """

    def __init__(self, member: Member) -> None:
        self.received: list[Any] = []
        self.drop: Callable[[SnapshotMessage], object] = lambda _: False
        deliver = transfers_of(member).on_message

        def on_message(bond: Bond, message: SnapshotMessage) -> None:
            self.received.append(message)
            if not self.drop(message):
                deliver(bond, message)

        transfers_of(member).on_message = on_message  # type: ignore[method-assign]

    def messages(self, kind: type[Any]) -> list[Any]:
        return [message for message in self.received if isinstance(message, kind)]


async def add_heavy(members: Members, *, durable: bool = True, **policy: Any) -> Member:
    """Add a member of `Heavy`. Its directory holds its log and snapshots, but is no data directory."""
    member = await members.add(machine=Heavy)
    member.node.data_dir, member.node.durable = None, durable
    store = FlakyStore(member.directory / "snapshots") if durable else None
    member.settings["snapshots"] = {"keep": 1, "store": store, **policy}
    member.settings["storage"] = f"sqlite:///{member.directory}/log.db" if durable else "memory"
    return member


async def form_heavy(members: Members, voters: int, **options: Any) -> list[Member]:
    for _ in range(voters):
        await add_heavy(members, **options)
    return await members.form(voters)


def transfers_of(member: Member) -> SnapshotTransfers:
    return replica_of(member.group).transfers


def pruned_up_to(member: Member) -> int:
    view = view_of(member.group)
    return view.pruned_index if view is not None else 0


async def value_of(member: Member) -> int:
    """Wait until the member is online, and return its counter."""
    await member.group.when().online()
    value: int = await member.group.query(VALUE)
    return value


async def count_and_prune(*members: Member, count: int = 10) -> int:
    """Increment the counter, and let each member prune its log up to there. Return that index."""
    index = [await members[0].group.execute(ONE) for _ in range(count)][-1]
    for member in members:
        await member.group.when().committed().reaches(index)
        await member.group.snapshot()
        await until(lambda: pruned_up_to(member) >= index)  # noqa: B023 - awaited at once
    return int(index)
