"""The leader's queue of forwarded commands: its limits, and what it refuses."""

from collections.abc import Sequence
from typing import Any, cast

import pytest

from mosaik.consensus import Accepted
from mosaik.errors import CodecError, Offline
from mosaik.protocol.calls.results import Pending
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.bonds.wire import Forward, ForwardAccepted, ForwardRefused
from mosaik.replica.port import LeaderTerm
from mosaik.replica.requests import forwarding
from mosaik.replica.requests.forwarding import ForwardQueue
from tests.replica.requests.pipeline_harness import PipelineHarness

H = b"h" * 32
LEADER_TERM = LeaderTerm(b"leader", 1, H)


class FakeBond:
    is_terminated = False

    def __init__(self) -> None:
        self.sent: list[Any] = []

    def send(self, message: Any) -> None:
        self.sent.append(message)


def check_payloads(payloads: Sequence[bytes]) -> None:
    if b"wrong" in payloads:
        raise CodecError("no command")


def arrive(queue: ForwardQueue, bond: FakeBond, *sizes: int, count: int = 1) -> None:
    for token, size in enumerate(sizes):
        queue.add(cast("Bond", bond), Forward(token, H, 1, (bytes(size),) * count))


def test_admit_limits_bytes_per_turn_but_takes_at_least_one_batch() -> None:
    queue, bond = ForwardQueue(check_payloads), FakeBond()
    half = forwarding._BYTES_PER_TURN // 2
    arrive(queue, bond, half, half, 1, 3 * half, 1)
    sizes = [[len(f.payloads[0]) for _, f in queue.admit(LEADER_TERM)] for _ in range(3)]
    assert sizes == [[half, half], [1], [3 * half]]
    assert queue.has_queued


def test_admit_limits_commands_per_turn() -> None:
    queue, bond = ForwardQueue(check_payloads), FakeBond()
    arrive(queue, bond, 1, 1, 1, count=forwarding._COMMANDS_PER_TURN // 2)
    assert [len(queue.admit(LEADER_TERM)) for _ in range(2)] == [2, 1]
    assert not queue.has_queued


@pytest.mark.parametrize(
    ("limit", "value"), [("_MAX_QUEUED_COMMANDS", 4), ("_MAX_QUEUED_BYTES", 400)]
)
def test_full_queue_refuses_batch(monkeypatch: pytest.MonkeyPatch, limit: str, value: int) -> None:
    monkeypatch.setattr(forwarding, limit, value)
    queue, bond = ForwardQueue(check_payloads), FakeBond()
    arrive(queue, bond, 100, 100, 100, 100, 100)
    assert bond.sent == [ForwardRefused(4, "the leader is overloaded")]
    assert len(queue.admit(LEADER_TERM)) == 4
    arrive(queue, bond, 100)  # Admitting has freed space.
    assert len(bond.sent) == 1


@pytest.mark.parametrize(
    "leading",
    [LEADER_TERM._replace(term=2), LEADER_TERM._replace(cluster_id=b"i" * 32), None],
    ids=["another term", "the same term of another cluster", "nothing"],
)
def test_batch_is_refused_unless_node_leads_named_term(
    leading: LeaderTerm | None,
) -> None:
    queue, bond = ForwardQueue(check_payloads), FakeBond()
    arrive(queue, bond, 1, 1)
    assert not queue.admit(leading)
    assert [type(each) for each in bond.sent] == [ForwardRefused, ForwardRefused]


def test_only_batch_with_invalid_command_is_refused() -> None:
    queue, bond = ForwardQueue(check_payloads), FakeBond()
    for token, payloads in enumerate([(b"right",), (b"right", b"wrong"), (b"right", b"right")]):
        queue.add(cast("Bond", bond), Forward(token, H, 1, payloads))
    assert [forward.token for _, forward in queue.admit(LEADER_TERM)] == [0, 2]
    assert bond.sent == [ForwardRefused(1, "no command")]


class Follower:
    """A pipeline that forwards to a queue and gets the replies once per turn."""

    def __init__(self, queue: ForwardQueue) -> None:
        self.queue = queue
        self.bond = FakeBond()
        self.harness = PipelineHarness()
        self.harness.batcher._dispatch = self.dispatch
        self.appended = 0

    def dispatch(self, leadership: LeaderTerm, token: int, payloads: Sequence[bytes]) -> bool:
        forward = Forward(token, leadership.cluster_id, leadership.term, tuple(payloads))
        self.queue.add(cast("Bond", self.bond), forward)
        return True

    def submit(self, name: str) -> Pending[Any]:
        pending = self.harness.submit(name, feed=True)
        self.harness.batcher.advance(LEADER_TERM, 0.0)
        return pending

    def turn(self) -> None:
        for bond, forward in self.queue.admit(LEADER_TERM):
            count = len(forward.payloads)
            ForwardQueue.reply(bond, forward.token, Accepted(0, self.appended + 1, 1, count))
            self.appended += count
        for answer in self.bond.sent:
            if isinstance(answer, ForwardAccepted):
                self.harness.in_flight.on_accepted(
                    b"leader", answer.token, answer.first, answer.term, answer.count, 0
                )
            else:
                self.harness.in_flight.on_refused(b"leader", answer.token, answer.reason)
        self.bond.sent.clear()


@pytest.mark.parametrize("reason", ["queue full", "no command"])
async def test_follower_recovers_when_refusal_overtakes_earlier_reply(
    monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    monkeypatch.setattr(forwarding, "_MAX_QUEUED_COMMANDS", 1 if reason == "queue full" else 2)
    follower = Follower(ForwardQueue(check_payloads))
    before, refused = follower.submit("right"), follower.submit("wrong")
    follower.turn()
    after = follower.submit("right")
    follower.turn()
    assert (before.result(), after.result()) == (1, 2)
    assert isinstance(refused.exception(), Offline)
