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
from mosaik.groups.runtime.forwarding import ForwardQueue
from mosaik.groups.runtime.proposals import LeaderTerm, ProposalPipeline
from mosaik.groups.runtime.request import WriteRequest

H = b"h" * 32
LEADS = LeaderTerm(b"leader", 1, H)


class FakeBond:
    is_terminated = False

    def __init__(self) -> None:
        self.sent: list[Any] = []

    def send(self, message: Any) -> None:
        self.sent.append(message)


def readable(payload: bytes) -> None:
    if payload == b"wrong":
        raise CodecError("no command")


def arrive(to: ForwardQueue, bond: FakeBond, *sizes: int, count: int = 1) -> None:
    for token, size in enumerate(sizes):
        to.add(cast("Bond", bond), Forward(token, H, 1, (bytes(size),) * count))


def test_a_turn_takes_so_many_bytes_and_at_least_one_message() -> None:
    queue, bond = ForwardQueue(readable), FakeBond()
    half = forwarding._BYTES_PER_TURN // 2
    arrive(queue, bond, half, half, 1, 3 * half, 1)
    sizes = [[len(f.payloads[0]) for _, f in queue.admit(LEADS)] for _ in range(3)]
    assert sizes == [[half, half], [1], [3 * half]]
    assert queue.has_queued


def test_a_turn_takes_so_many_commands() -> None:
    queue, bond = ForwardQueue(readable), FakeBond()
    arrive(queue, bond, 1, 1, 1, count=forwarding._COMMANDS_PER_TURN // 2)
    assert [len(queue.admit(LEADS)) for _ in range(2)] == [2, 1]
    assert not queue.has_queued


@pytest.mark.parametrize(
    ("limit", "value"), [("_MAX_QUEUED_COMMANDS", 4), ("_MAX_QUEUED_BYTES", 400)]
)
def test_a_member_that_gives_too_much_is_refused(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(forwarding, limit, value)
    queue, bond = ForwardQueue(readable), FakeBond()
    arrive(queue, bond, 100, 100, 100, 100, 100)
    assert bond.sent == [ForwardRefused(4, "the leader has too much to do")]
    assert len(queue.admit(LEADS)) == 4
    arrive(queue, bond, 100)  # what was admitted makes room
    assert len(bond.sent) == 1


@pytest.mark.parametrize(
    "leads",
    [LEADS._replace(term=2), LEADS._replace(cluster_id=b"i" * 32), None],
    ids=["another term", "the same term of another history", "nothing"],
)
def test_who_does_not_lead_that_term_or_cannot_write_takes_nothing(
    leads: LeaderTerm | None,
) -> None:
    queue, bond = ForwardQueue(readable), FakeBond()
    arrive(queue, bond, 1, 1)
    assert not queue.admit(leads)
    assert [type(each) for each in bond.sent] == [ForwardRefused, ForwardRefused]


def test_what_no_machine_can_read_is_refused_and_the_rest_is_not() -> None:
    queue, bond = ForwardQueue(readable), FakeBond()
    for token, payloads in enumerate([(b"right",), (b"right", b"wrong"), (b"right", b"right")]):
        queue.add(cast("Bond", bond), Forward(token, H, 1, payloads))
    assert [forward.token for _, forward in queue.admit(LEADS)] == [0, 2]
    assert bond.sent == [ForwardRefused(1, "no command")]


class Follower:
    """A member whose pipeline forwards to an ingress, whose answers come back once a turn."""

    def __init__(self, to: ForwardQueue) -> None:
        self.ingress = to
        self.bond = FakeBond()
        self.pipeline = ProposalPipeline(self, timeout=2.0)
        self.appended = 0

    def dispatch(self, leadership: LeaderTerm, token: int, payloads: Sequence[bytes]) -> bool:
        forward = Forward(token, leadership.cluster_id, leadership.term, tuple(payloads))
        self.ingress.add(cast("Bond", self.bond), forward)
        return True

    def give(self, *payloads: bytes) -> Pending[Any]:
        pending: Pending[Any] = Pending(loop=asyncio.get_running_loop())
        self.pipeline.submit(WriteRequest(payloads, payloads, pending, many=False, feed=True))
        self.pipeline.advance(LEADS, 0.0)
        return pending

    def turn(self) -> None:
        for bond, forward in self.ingress.admit(LEADS):
            count = len(forward.payloads)
            ForwardQueue.reply(bond, forward.token, Accepted(0, self.appended + 1, 1, count))
            self.appended += count
        for answer in self.bond.sent:
            if isinstance(answer, ForwardAccepted):
                self.pipeline.on_accepted(b"leader", answer.token, answer.first, answer.term, 0)
            else:
                self.pipeline.on_refused(b"leader", answer.token, answer.reason)
        self.bond.sent.clear()


@pytest.mark.parametrize("why", ["no room", "no command"])
async def test_who_was_refused_while_earlier_commands_wait_is_heard_again(
    monkeypatch: pytest.MonkeyPatch, why: str
) -> None:
    monkeypatch.setattr(forwarding, "_MAX_QUEUED_COMMANDS", 1 if why == "no room" else 2)
    follower = Follower(ForwardQueue(readable))
    before, refused = follower.give(b"right"), follower.give(b"wrong")
    follower.turn()
    after = follower.give(b"right")
    follower.turn()
    assert (before.result(), after.result()) == (1, 2)
    assert isinstance(refused.exception(), Offline)
