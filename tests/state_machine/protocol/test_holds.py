"""Holds and the limits of the history, without a group."""

import random
from typing import Any

import pytest

from mosaik.errors import Compacted, ConfigError
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Delete, Put, Range, SetHistory, Transaction, reads
from mosaik.state_machine.protocol import holds
from mosaik.state_machine.protocol.events import EventHistory, EventRequest, size_of
from mosaik.state_machine.protocol.holds import Holds, Scope
from mosaik.state_machine.protocol.keys import text_sort_key
from tests.machines.key_value.calls import KEYS, apply, query, refusal, restored

A, B = Scope("a", "b"), Scope("b", "c")


def with_holds(clock: Any = float) -> tuple[KeyValue, EventHistory]:
    machine = KeyValue(history_events=1)
    history = machine._store.history
    history.holds = Holds(clock, text_sort_key, size_of)
    return machine, history


@pytest.mark.slow
def test_held_readers_get_what_an_unlimited_history_gives(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "MAX_PAGE_ITEMS", 1)
    (machine, history), model, rng = with_holds(), KeyValue(), random.Random(1)
    rests, request = list[Range](), EventRequest("a", since=1, limit=2)
    history.hold(A, 1)
    for number in range(1000):
        keys = rng.sample(KEYS, 4)
        steps: list[Any] = [
            rng.choice([Put(k, b"%d" % number), Delete(k), Range(k, "\0")]) for k in keys
        ]
        command = Transaction(then=tuple(steps))
        outcome = apply(machine, command)
        assert outcome == apply(model, command)
        rests += [page.rest for page in outcome.results if page.rest]
        while len(rests) > 5:
            rest = rests.pop(rng.randrange(len(rests)))
            page = query(machine, rest)
            assert page == query(model, rest)
            rests += [page.rest] if page.rest else []
        if rng.random() < 0.4:
            since = request.since or 0
            events = history.read(request, since, A)
            assert events.events == model._store.history.read(request, since).events
            history.hold(A, events.revision)
            history.release(A, since)
            request = events.next_request(request)


def test_hold_beyond_the_limit_in_bytes_ends_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(holds, "MAX_SPARED_BYTES", 10_000)
    machine, history = with_holds()
    history.hold(A, 1)
    history.hold(B, 1)
    for key in "b" * 20 + "a" + "c" * 20:
        apply(machine, Put(key, bytes(1000)))
    assert len(history.read(EventRequest("a"), 1, A).events) == 1
    with pytest.raises(Compacted):
        history.read(EventRequest("b"), 1, B)


@pytest.mark.parametrize("cause", ["time", "number", "restore"])
def test_hold_that_has_ended_gives_compacted(cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0
    machine, history = with_holds(lambda: now)
    history.hold(A, 1)
    for key in "abc":
        apply(machine, Put(key, b""))
    if cause == "time":
        now += holds.HOLD_SECONDS
    elif cause == "number":
        monkeypatch.setattr(holds, "MAX_HOLD_BYTES", 2000)
        history.hold(B, 4)
    else:
        machine.restore(machine.snapshot())
    with pytest.raises(Compacted):
        history.read(EventRequest("a"), 1, A)


def test_hold_changes_no_command_and_serves_no_wider_read() -> None:
    machine, history = with_holds()
    history.hold(Scope("b", "c", is_read=True), 1)
    for key in "abc":
        apply(machine, Put(key, b""))
    held = Range("b", "c", revision=1, skip=0)
    assert query(machine, held).items == ()
    assert refusal(machine, Transaction(then=(held, Put("d", b"")))) == "compacted"
    assert refusal(machine, Range("a", "c", revision=1, skip=0)) == "compacted"


def test_set_history_applies_from_its_entry_on_and_keeps_the_signature() -> None:
    machine = KeyValue()
    for command in (*[Put("a", b"")] * 5, SetHistory(max_events=2), SetHistory(max_bytes=999)):
        apply(machine, command)
    assert machine.usage.oldest == 5
    machine = restored(machine)
    assert (machine.usage.history_events, machine.usage.history_bytes) == (2, 999)
    assert machine.signature() == KeyValue().signature()
    machine.reset()
    assert machine.usage == KeyValue().usage
    with pytest.raises(ConfigError, match="from 0 to"):
        SetHistory(-1)
