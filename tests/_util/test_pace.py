"""The window holds a fifth of a second of work, and only slow commands close it."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from heapq import heappop, heappush
from itertools import count

import pytest

from mosaik._util import pace
from mosaik._util.pace import HORIZON, MAX_INFLIGHT_COMMANDS, Pace, Timing


@dataclass
class Sender:
    pace: Pace = field(default_factory=Pace)
    in_flight: int = 0
    done: int = 0
    limits: list[int] = field(default_factory=list[int])


class Model:
    """A group that runs one command after the other, and senders that keep their windows full."""

    def __init__(self, patch: pytest.MonkeyPatch, cost: float, round_trip: float = 0.002) -> None:
        self.cost, self.round_trip = cost, round_trip
        self.now = self._free_at = 0.0
        self._index, self._order = 0, count()
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        patch.setattr(pace, "time", self)

    def monotonic(self) -> float:
        return self.now

    def flood(self) -> Sender:
        self._refill(sender := Sender())
        return sender

    def _refill(self, sender: Sender) -> None:
        while (room := sender.pace.limit - sender.in_flight) >= min(
            max(sender.pace.limit // 4, 2), 512
        ):
            self.send(sender, min(room, 512), lambda: self._refill(sender))

    def send(self, sender: Sender, size: int, then: Callable[[], None] = lambda: None) -> None:
        timing, last = (
            Timing(size, sender.in_flight + size, sender.pace.latency),
            self._index + size,
        )
        sender.in_flight += size

        def finish(index: int) -> None:
            sender.in_flight, sender.done = sender.in_flight - 1, sender.done + 1
            timing.advance(is_last=index == last)
            if index == last:
                sender.pace.measure(timing, index)
                sender.limits.append(sender.pace.limit)
            then()

        for index in range(self._index + 1, last + 1):
            self._free_at = max(self._free_at, self.now + self.round_trip / 2) + self.cost
            at = self._free_at + self.round_trip / 2
            event: Callable[[], None] = partial(finish, index)
            heappush(self._events, (at, next(self._order), event))
        self._index = last

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            at, _, event = heappop(self._events)
            self.now = max(self.now, at)
            event()
        self.now = end

    def stall(self, seconds: float) -> None:
        """Delay all that is in flight, as a slow disk does."""
        self._events = [(at + seconds, order, event) for at, order, event in self._events]
        self._free_at += seconds


def test_holds_a_horizon_of_work(monkeypatch: pytest.MonkeyPatch) -> None:
    for cost in (0.0002, 0.001, 0.01):
        sender = (model := Model(monkeypatch, cost)).flood()
        model.run(4)
        assert all(0.5 * HORIZON < each * cost < 1.2 * HORIZON for each in sender.limits[-5:])
        assert sender.done * cost > 0.95 * 4


def test_stays_closed_for_very_slow_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    sender = (model := Model(monkeypatch, 0.5)).flood()
    model.run(100)
    assert set(sender.limits[-10:]) == {2}


def test_closes_for_slow_commands_that_arrive_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    model, sender = Model(monkeypatch, 0.1), Sender()
    for _ in range(20):
        model.send(sender, 1)
        model.run(0.02)
    model.run(2)
    assert min(sender.limits) == 2


def test_keeps_a_distant_group_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    sender = (model := Model(monkeypatch, 0.001, round_trip=0.4)).flood()
    model.run(3)
    sender.done = 0
    model.run(5)
    assert sender.done > 0.85 * 5000


def test_opens_when_the_round_trip_becomes_longer(monkeypatch: pytest.MonkeyPatch) -> None:
    sender = (model := Model(monkeypatch, 0.001)).flood()
    model.run(1)
    model.round_trip = 0.6
    model.run(5)
    sender.done = 0
    model.run(5)
    assert sender.done > 0.85 * 5000


def test_does_not_take_a_pause_for_a_longer_round_trip(monkeypatch: pytest.MonkeyPatch) -> None:
    sender = (model := Model(monkeypatch, 0.001)).flood()
    model.run(1)
    model.stall(3)
    model.run(5)
    assert max(sender.limits) < 300


@pytest.mark.slow
def test_opens_slowly_for_quick_commands_between_slow_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    sender = (model := Model(monkeypatch, 0.005)).flood()
    model.run(2)
    model.cost = 0.00005
    model.run(1)
    assert sender.pace.limit < 200
    model.run(1.6)
    assert sender.pace.limit > 2000


def test_survives_a_pause_of_the_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    sender = (model := Model(monkeypatch, 0.00004)).flood()
    model.run(0.5)
    sender.limits.clear()
    model.stall(3)
    model.run(3.3)
    assert set(sender.limits) == {MAX_INFLIGHT_COMMANDS}


def test_gives_a_later_flood_an_equal_share(monkeypatch: pytest.MonkeyPatch) -> None:
    model, second = Model(monkeypatch, 0.001), Sender()
    model.send(second, 1)
    first = model.flood()
    model.run(1)
    second.pace.limit = 2
    model._refill(second)
    model.run(3)
    first.done = second.done = 0
    model.run(5)
    assert 0.65 < first.done / second.done < 1.5


def test_stays_open_for_single_commands_beside_a_flood(monkeypatch: pytest.MonkeyPatch) -> None:
    model, bystander = Model(monkeypatch, 0.001), Sender()
    model.send(bystander, 1)
    model.flood()
    model.flood()
    for _ in range(100):
        model.run(0.06)
        model.send(bystander, 1)
    assert min(bystander.limits) >= 100


@pytest.mark.parametrize(("cost", "limit"), [(0.00004, 128), (0.01, 20)])
def test_idle_sender_forgets_a_high_limit_and_keeps_a_low_one(
    monkeypatch: pytest.MonkeyPatch, cost: float, limit: int
) -> None:
    model, sender = Model(monkeypatch, cost), Sender()
    model.send(sender, 128)
    model.run(10)
    sender.pace.expire()
    assert sender.pace.limit == pytest.approx(limit, abs=1)
