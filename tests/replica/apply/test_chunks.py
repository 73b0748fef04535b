"""Replicas are identical however their entries are divided into chunks."""

import random
from collections.abc import Callable
from math import inf
from typing import Any

import pytest

from mosaik.encoding.codec import Codec
from mosaik.errors import ApplyError
from mosaik.machines import ApplyContext, KeyValue
from mosaik.machines.key_value import Put
from mosaik.machines.key_value import machine as key_value
from mosaik.machines.key_value.requests import (
    Compact,
    Compare,
    Condition,
    Delete,
    Grant,
    LeaseIsAlive,
    SetQuota,
    Transaction,
)
from mosaik.machines.key_value.sorted_items import SortedItems
from mosaik.primitives.session_header import SessionId
from mosaik.replica.apply.columns import Commands
from mosaik.replica.apply.replay.executor import ReplayExecutor
from mosaik.replica.apply.versions.code import MachineCode
from mosaik.replica.sessions.session_table import SessionTable
from mosaik.state_machine.protocol import events
from mosaik.state_machine.protocol.internals import Internals, internals_of

encode = Codec[Any](KeyValue().command_type).encode


class GeneralKeyValue(KeyValue):
    """A store that checks every put, and commits each to the history by itself."""

    def apply(self, command: Any, context: ApplyContext) -> Any:
        result = self._apply(command, context)
        self._store.history.commit()
        return result

    def _mosaik_internals(self) -> Internals:
        typed = internals_of(KeyValue()).typed_results
        return super()._mosaik_internals()._replace(typed_results=typed)


def random_key(rng: random.Random) -> str:
    return rng.choice("aé") + str(rng.randrange(15))


def random_condition(rng: random.Random) -> Condition:
    key = random_key(rng)
    conditions: list[Condition] = [
        Compare(key, "value", "!=", bytes(9)),
        Compare(key, "revision", ">", 0),
        Compare(key, "version", "<", 3),
        Compare(key, "value", "!=", bytes(9), end="b"),
        LeaseIsAlive(1),
    ]
    return rng.choice(conditions)


def random_command(rng: random.Random) -> Any:
    """Return a command. Some are a compare-and-swap, or differ from one in a single respect."""
    command = random_unconditional(rng)
    if rng.random() < 0.75 or not isinstance(command, Put | Delete):
        return command
    when = (random_condition(rng),)
    swap = Transaction(when, (command,))
    others = [
        Transaction((*when, random_condition(rng)), (command,)),
        Transaction(when, (command, Delete("other"))),
        Transaction(when, (command,), (Delete("other"),)),
        Transaction(when, (Put(command.key, b"", with_previous=True),)),
    ]
    return rng.choice([swap, rng.choice(others)])


def random_unconditional(rng: random.Random) -> Any:
    key, value = random_key(rng), bytes(rng.choice([0, 9, 60, 400]))
    if rng.random() < 0.85:
        return Put(key, value)
    return rng.choice(
        [
            Put(key, value, ttl=5),
            Put(key, value, lease=rng.randint(1, 3)),
            Put(key, value, keep_value=True),
            Put(key, value, keep_lease=True),
            Grant(5),
            Delete.prefix(key[:2]),
            Transaction(then=(Put(key, value), Put("other", value))),
            Compact(rng.randrange(400)),
            SetQuota(rng.choice([0, 0, 7000, 9000])),
        ]
    )


def random_log(rng: random.Random) -> list[bytes]:
    """Return the payloads of two sessions, with duplicates and gaps, and some without a session."""
    payloads, sent = list[bytes](), [200, 200]
    for _ in range(40):
        commands = [encode(random_command(rng)) for _ in range(rng.randint(1, 30))]
        if (session := rng.randrange(3)) == 2:
            payloads += commands
            continue
        start = sent[session] + rng.choice([0, 0, 0, -2, 1])
        payloads += SessionId(session, 0).wrap(start - rng.choice([0, 9]), start, commands)
        sent[session] = start + len(commands)
    return payloads


def replay(machine: KeyValue, payloads: list[bytes], sizes: Callable[[], int]) -> tuple[Any, ...]:
    """Return the results, the session table, and the state after every hundred entries."""
    table, indices = SessionTable(machine), list(range(len(payloads)))
    executor = ReplayExecutor(machine, b"", MachineCode(machine), table)
    entries = Commands(1, 1, payloads, indices, indices)
    results, states = list[Any](), list[Any]()
    while (done := len(results)) < len(payloads):
        results += executor.apply(entries.part(done, min(sizes(), 100 - done % 100)), 1, inf)
        if len(results) % 100 == 0:
            states.append((list(machine.snapshot()), machine.usage))
    return list(map(repr, results)), table.export().rows, states


@pytest.mark.slow_variants
@pytest.mark.parametrize("seed", range(8))
def test_any_split_gives_the_results_sessions_and_state_of_single_commands(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_value, "_HISTORY_BYTES", (1500, 3000))
    monkeypatch.setattr(events, "_MAX_DROPPED", 20)
    rng = random.Random(seed)
    payloads, limit = random_log(rng), rng.choice([12, 1000])
    singly = replay(GeneralKeyValue(history_events=limit), payloads, lambda: 1)
    assert replay(KeyValue(history_events=limit), payloads, lambda: rng.randint(1, 60)) == singly


def test_exception_among_plain_puts_fails_the_first_and_reports_no_result(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def put(items: SortedItems, key: str, *rest: Any) -> Any:
        if key == "b":
            raise MemoryError
        return original(items, key, *rest)

    original = SortedItems.put
    monkeypatch.setattr(SortedItems, "put", put)
    machine = KeyValue()
    executor = ReplayExecutor(machine, b"", MachineCode(machine), SessionTable(machine))
    entries = Commands(7, 1, [encode(Put(key, b"")) for key in "abc"], [0] * 3, [0] * 3)
    with pytest.raises(ApplyError) as raised:
        executor.apply(entries, 1, inf)
    assert raised.value.index == 7
