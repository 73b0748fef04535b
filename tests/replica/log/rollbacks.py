"""A group whose stores are on servers that can go back to an earlier state."""

import asyncio
import threading
from collections.abc import Iterable

import pytest

from mosaik.errors import ClusterLost, GroupTerminated, MosaikError
from mosaik.groups import Consistency
from mosaik.machines import Counter
from mosaik.primitives.hard_state import HardState
from mosaik.replica import lifecycle
from mosaik.storage import Batch
from tests.support.fakes import fast
from tests.support.members import Member, Members
from tests.support.probes import replica_of
from tests.waiting import until

Image = dict[int, bytes]
_servers: dict[str, Image] = {}


class Server:
    """A store on a server that can fail over. The tools open it by its name."""

    durable = True

    def __init__(self, name: str) -> None:
        self.name = name
        self._lock = threading.Lock()
        _servers.setdefault(name, {})

    def open(self) -> None:
        """Do nothing: there is no connection."""

    close = open

    def state(self) -> bytes | None:
        return self.image().get(-1)

    def read(self, first: int, last: int) -> list[tuple[int, bytes]]:
        return [(index, data) for index, data in self.image().items() if first <= index <= last]

    def write(self, batch: Batch) -> None:
        with self._lock:
            old = self.image().items()
            kept = {i: data for i, data in old if not any(a <= i <= b for a, b in batch.delete)}
            _servers[self.name] = {**kept, **dict(batch.entries), -1: batch.state}

    def image(self) -> Image:
        return _servers[self.name]

    def fail_over(self, image: Image) -> None:
        with self._lock:
            _servers[self.name] = image


def url_of(member: Member) -> str:
    return f"python://{member.storage.name}?class={__name__}:Server"


def hard_state_of(member: Member) -> HardState:
    opened = replica_of(member.group).opened
    assert opened is not None
    return opened.storage.hard_state


async def weak_value(member: Member) -> int:
    value: int = await member.group.query(Counter.Value(), Consistency.WEAK)
    return value


async def cause_of_end(member: Member) -> BaseException | None:
    await asyncio.wait_for(replica_of(member.group).wait_ended(), 20)
    with pytest.raises(GroupTerminated) as raised:
        await member.group.execute(Counter.Increment(1))
    return raised.value.__cause__


@pytest.fixture(autouse=True)
def notice_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lifecycle, "_OWNERSHIP_CHECK_INTERVAL", 0.02)
    monkeypatch.setattr(lifecycle, "_MIN_BACKOFF", 0.005)


async def form_on_servers(
    members: Members, size: int = 3, *, has_data_dir: bool = False
) -> list[Member]:
    """Start a group whose counter is 1. Without a data directory, there is no watermark."""
    for _ in range(size):
        await members.add(consensus=fast(bootstrap_expect=size), snapshots={"keep": 2})
    for member in members:
        if not has_data_dir:
            member.node.data_dir = None
        member.join(storage=Server(str(member.directory)))
    await count_to(1, members)
    return members


async def roll_back(member: Member, image: Image) -> None:
    """Replace the store's contents, and wait until the node has reopened it or ended."""
    running, before = replica_of(member.group), replica_of(member.group).opened
    member.storage.fail_over(image)
    await until(lambda: running.has_ended or running.opened not in (None, before))


async def roll_back_together(members: list[Member], to: list[Image]) -> None:
    """Roll stores back at one moment, and heal all partitions.

    The members are separated until each has noticed. A leader that noticed last would otherwise
    repair the others from the entries in its memory.
    """
    hub = members[0].node.world.hub
    for each in members:
        hub.isolate(each.peer)
    await asyncio.gather(*map(roll_back, members, to, strict=False))
    hub.heal()


async def count_to(value: int, members: list[Member]) -> None:
    """Raise the counter, and wait until these members have applied that."""
    async with asyncio.timeout(20):
        while True:
            try:
                await members[0].group.when().online()
                missing = value - await members[0].group.query(Counter.Value())
                assert missing >= 0
                index = await members[0].group.execute(Counter.Increment(missing))
                break
            except GroupTerminated:
                raise
            except MosaikError:  # The leader has changed.
                continue
    await until(lambda: all(each.group.committed >= index for each in members))


def images(members: Iterable[Member]) -> list[Image]:
    return [each.storage.image() for each in members]


async def assert_lost(members: list[Member], reason: str = "no member has it") -> None:
    for each in members:
        cause = await cause_of_end(each)
        assert isinstance(cause, ClusterLost)
        assert reason in str(cause)
