"""What members forward is bounded: in commands and in bytes, waiting and in one turn."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, cast

import pytest

from mosaik.consensus import Accepted
from mosaik.errors import CodecError, Offline
from mosaik.groups.bonds.bond import Bond
from mosaik.groups.bonds.wire import Forward, ForwardAccepted, ForwardRefused
from mosaik.groups.results import Pending
from mosaik.groups.runtime import forwarding
from mosaik.groups.runtime.forwarding import Ingress
from mosaik.groups.runtime.proposals import Leadership, Pipeline
from mosaik.groups.runtime.request import Call

H = b"h" * 32
LEADS = Leadership(b"leader", 1, H)


class FakeBond:
    is_terminated = False

    def __init__(self) -> None:
        self.sent: list[Any] = []

    def send(self, message: Any) -> None:
        self.sent.append(message)


def readable(payload: bytes) -> None:
    if payload == b"wrong":
        raise CodecError("no command")


def arrive(to: Ingress, bond: FakeBond, *sizes: int, count: int = 1) -> None:
    for token, size in enumerate(sizes):
        to.arrived(cast("Bond", bond), Forward(token, H, 1, (bytes(size),) * count))


def test_a_turn_takes_so_many_bytes_and_at_least_one_message() -> None:
    waiting, bond = Ingress(readable), FakeBond()
    half = forwarding._BYTES_PER_TURN // 2
    arrive(waiting, bond, half, half, 1, 3 * half, 1)
    sizes = [[len(f.payloads[0]) for _, f in waiting.admit(LEADS)] for _ in range(3)]
    assert sizes == [[half, half], [1], [3 * half]]
    assert waiting.waiting


def test_a_turn_takes_so_many_commands() -> None:
    waiting, bond = Ingress(readable), FakeBond()
    arrive(waiting, bond, 1, 1, 1, count=forwarding._PER_TURN // 2)
    assert [len(waiting.admit(LEADS)) for _ in range(2)] == [2, 1]
    assert not waiting.waiting


@pytest.mark.parametrize(("limit", "value"), [("_MOST_WAITING", 4), ("_MOST_BYTES", 400)])
def test_a_member_that_gives_too_much_is_refused(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(forwarding, limit, value)
    waiting, bond = Ingress(readable), FakeBond()
    arrive(waiting, bond, 100, 100, 100, 100, 100)
    assert bond.sent == [ForwardRefused(4, "the leader has too much to do")]
    assert len(waiting.admit(LEADS)) == 4
    arrive(waiting, bond, 100)  # what was admitted makes room
    assert len(bond.sent) == 1


@pytest.mark.parametrize(
    "leads",
    [LEADS._replace(term=2), LEADS._replace(cluster_id=b"i" * 32), None],
    ids=["another term", "the same term of another history", "nothing"],
)
def test_who_does_not_lead_that_term_or_cannot_write_takes_nothing(
    leads: Leadership | None,
) -> None:
    waiting, bond = Ingress(readable), FakeBond()
    arrive(waiting, bond, 1, 1)
    assert not waiting.admit(leads)
    assert [type(each) for each in bond.sent] == [ForwardRefused, ForwardRefused]


def test_what_no_machine_can_read_is_refused_and_the_rest_is_not() -> None:
    waiting, bond = Ingress(readable), FakeBond()
    for token, payloads in enumerate([(b"right",), (b"right", b"wrong"), (b"right", b"right")]):
        waiting.arrived(cast("Bond", bond), Forward(token, H, 1, payloads))
    assert [forward.token for _, forward in waiting.admit(LEADS)] == [0, 2]
    assert bond.sent == [ForwardRefused(1, "no command")]


class Follower:
    """A member whose pipeline forwards to an ingress, whose answers come back once a turn."""

    def __init__(self, to: Ingress) -> None:
        self.ingress = to
        self.bond = FakeBond()
        self.pipeline = Pipeline(self, timeout=2.0)
        self.appended = 0

    def dispatch(self, leadership: Leadership, token: int, payloads: Sequence[bytes]) -> bool:
        forward = Forward(token, leadership.cluster_id, leadership.term, tuple(payloads))
        self.ingress.arrived(cast("Bond", self.bond), forward)
        return True

    def give(self, *payloads: bytes) -> Pending[Any]:
        pending: Pending[Any] = Pending(loop=asyncio.get_running_loop())
        self.pipeline.put(Call(payloads, payloads, pending, many=False, feed=True))
        self.pipeline.advance(LEADS, 0.0)
        return pending

    def turn(self) -> None:
        for bond, forward in self.ingress.admit(LEADS):
            count = len(forward.payloads)
            Ingress.answer(bond, forward.token, Accepted(0, self.appended + 1, 1, count))
            self.appended += count
        for answer in self.bond.sent:
            if isinstance(answer, ForwardAccepted):
                self.pipeline.accepted(b"leader", answer.token, answer.first, answer.term, 0)
            else:
                self.pipeline.refused(b"leader", answer.token, answer.reason)
        self.bond.sent.clear()


@pytest.mark.parametrize("why", ["no room", "no command"])
async def test_who_was_refused_while_earlier_commands_wait_is_heard_again(
    monkeypatch: pytest.MonkeyPatch, why: str
) -> None:
    monkeypatch.setattr(forwarding, "_MOST_WAITING", 1 if why == "no room" else 2)
    follower = Follower(Ingress(readable))
    before, refused = follower.give(b"right"), follower.give(b"wrong")
    follower.turn()
    after = follower.give(b"right")
    follower.turn()
    assert (before.result(), after.result()) == (1, 2)
    assert isinstance(refused.exception(), Offline)
