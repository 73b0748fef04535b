"""`Rejected` on its way from a state machine to the caller."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik import (
    BatchRejected,
    ConsensusConfig,
    Rejected,
    query,
)
from mosaik.state_machine.values.result_codec import ResultCodec
from tests.machines.machine.seats import Booking, Guest, Seats, Taken
from tests.support.members import Members

CONFIG = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.01)


class Strict(Seats):
    @query
    def require_free(self, seat: str) -> None:
        if seat in self.taken:
            raise Taken(seat, self.taken[seat])


async def test_rejection_reaches_the_caller_and_the_group_continues(members: Members) -> None:
    member = await members.start(
        network={}, directory=None, storage="memory", machine=Strict, consensus=CONFIG
    )
    group = member.group
    await group.execute(Seats.reserve("A1", "ann"))
    with pytest.raises(Taken, match="A1 is taken") as caught:
        await group.execute(Seats.reserve("A1", "bob"))
    assert (caught.value.seat, caught.value.booking) == ("A1", Booking("ann"))
    with pytest.raises(Taken):
        await group.query(Strict.require_free("A1"))
    await group.feed(Seats.reserve("A1", "bob"))

    with pytest.raises(BatchRejected, match="1 of 3") as batch:
        await group.execute_many([Seats.reserve(seat) for seat in ("A2", "A1", "A3")])
    assert list(map(type, batch.value.results)) == [Booking, Taken, Booking]
    assert await group.query(Seats.booking("A3")) == Booking("guest")


@pytest.mark.slow
async def test_idempotency_key_repeats_a_rejection_after_a_restart_from_a_snapshot(
    members: Members,
) -> None:
    member = await members.join(network={}, machine=Seats, consensus=CONFIG)
    group = member.group
    await group.execute(Seats.reserve("A1", "ann"))
    with pytest.raises(Taken):
        await group.execute(Seats.reserve("A1", "bob"), idempotency_key="a")
    await group.execute(Seats.add("A1", extra="after the rejection"))
    await group.snapshot()
    await member.stop()
    await member.open()
    group = member.join()
    with pytest.raises(Taken, match="A1 is taken") as caught:
        await group.execute(Seats.reserve("A1", "bob"), idempotency_key="a")
    assert caught.value.booking == Booking("ann")


class Banned(Rejected):
    guest: Guest


def test_codec_keeps_annotated_data_and_replaces_other_objects_by_text() -> None:
    rejection = Banned("no", (1, 2), Path("/a"))
    rejection.guest = Guest(name="ann")
    decoded = ResultCodec([]).decode(ResultCodec([]).encode(rejection))
    assert type(decoded) is Banned
    assert decoded.args == ("no", (1, 2), repr(Path("/a")))
    assert decoded.guest == Guest(name="ann")


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ([["app", "Unknown"], ["moved", "Banned"]], Banned),
        ([["builtins", "SystemExit"]], Rejected),
        ([["antigravity", "Unknown"]], Rejected),
    ],
)
def test_codec_picks_the_nearest_loaded_subclass(names: Any, expected: type) -> None:
    encoded = msgspec.msgpack.encode({"names": names, "arguments": [], "attributes": {}})
    assert type(ResultCodec([]).decode(encoded)) is expected
