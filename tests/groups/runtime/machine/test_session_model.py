"""The applier's sessions against a model that handles one command at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from copy import deepcopy
from random import Random
from typing import Any

import pytest

from mosaik.errors import Rejected, VersionNotInForce
from mosaik.groups.runtime.machine import apply, session_table
from mosaik.groups.runtime.machine.apply import Applier
from mosaik.groups.runtime.machine.session_table import SESSION_MS, CachedResult, SessionTable
from mosaik.machines import ApplyContext, StateMachine
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.ids import Digest
from mosaik.primitives.session_header import SessionHeader, SessionOp, unwrap, wrap
from tests.groups.runtime.machine.test_apply import FakeSource

MAX_RESULTS, MAX_SESSIONS = 8, 3
CODEC: Codec[str] = Codec(str)


class Recent(StateMachine[str, None, Any]):
    """A machine with every kind of result, including a list that later commands modify."""

    def __init__(self) -> None:
        self.recent: list[int] = []

    @property
    def command_type(self) -> Any:
        return str

    @property
    def query_type(self) -> Any:
        return None

    @property
    def result_type(self) -> Any:
        return Any

    def signature(self) -> Digest:
        return Digest("recent")

    def apply(self, command: str, context: ApplyContext) -> Any:
        return self.run(command, context.cursor.index)

    def run(self, command: str, index: int) -> Any:
        self.recent[:] = [*self.recent[-2:], index]
        if command == "reject":
            raise Rejected("no")
        return {"list": self.recent, "too new": VersionNotInForce("no")}.get(command, index)

    def query(self, query: None) -> Any:
        return self.recent

    def reset(self) -> None:
        self.recent.clear()


def plain(result: Any) -> Any:
    return type(result) if isinstance(result, Exception) else result


def as_stored(table: SessionTable) -> list[Any]:
    """Return what a snapshot holds of a table, in its order."""
    return [
        (*head, [(n, it.applied_at, plain(it.result), it.fingerprint) for n, it in results.items()])
        for *head, results in table.export()
    ]


class Model:
    """The rules of the session table, without any shortcut."""

    def __init__(self) -> None:
        self.machine = Recent()
        #: By id, least recently used first: the time of use, the first unanswered, and the results.
        self.sessions: dict[int, list[Any]] = {}

    def stored(self) -> list[Any]:
        return [
            (session, used, first, [(number, *cached) for number, cached in results.items()])
            for session, (used, first, results) in self.sessions.items()
        ]

    def run(self, command: bytes, index: int) -> Any:
        try:
            return plain(deepcopy(self.machine.run(CODEC.decode(command), index)))
        except Rejected:
            return Rejected

    def apply(self, entry: Entry[Any]) -> str:
        header, command = unwrap(entry.payload)
        if header is None:
            self.run(command, entry.index)
            return "other"
        if header.op is SessionOp.CLOSE:
            self.sessions.pop(header.session, None)
            return "other"
        now = entry.time_ms
        self.sessions = {id_: it for id_, it in self.sessions.items() if now - it[0] <= SESSION_MS}
        if header.op is SessionOp.OPEN:
            _, first, results = self.sessions.pop(header.session, (0, 0, dict[int, Any]()))
            self.sessions[header.session] = [now, first, results]
            self.sessions = dict(list(self.sessions.items())[-MAX_SESSIONS:])
            return "other"
        if header.session not in self.sessions:
            return "unknown session"
        _, first, results = self.sessions.pop(header.session)
        first = max(first, header.first_unanswered)
        results = {number: it for number, it in results.items() if number >= first}
        session = self.sessions[header.session] = [now, first, results]
        fingerprint = Digest.hash(command)[:8]
        if header.sequence in results:
            index, _, cached = results[header.sequence]
            return f"applied at {index}" if cached == fingerprint else "sequence reused"
        if header.sequence < first:
            return f"ResultDiscarded(first_unanswered={first})"
        result = self.run(command, entry.index)
        if result is VersionNotInForce:
            return "other"
        results[header.sequence] = (entry.index, result, fingerprint)
        if len(results) > MAX_RESULTS:
            session[1] = min(results) + 1
            del results[min(results)]
        return f"applied at {entry.index}"


def describe(outcome: Any) -> str:
    if isinstance(outcome, CachedResult):
        return f"applied at {outcome.applied_at}"
    return repr(outcome) if type(outcome).__module__ == session_table.__name__ else "other"


def random_log(random: Random) -> list[Entry[Any]]:
    """Return bursts of mostly well-behaved sessions, with retries, gaps, reuse and long pauses."""
    log: list[Entry[Any]] = []
    next_sequence, now = dict.fromkeys(range(MAX_SESSIONS + 1), 1), 0
    commands = ["int", "int", "int", "list", "reject", "long" * 100, "too new"]

    def append(payload: bytes) -> None:
        nonlocal now
        now += random.choices([0, 1, SESSION_MS // 2, SESSION_MS + 1], [200, 100, 6, 1])[0]
        log.append(
            seal(EntryKind.COMMAND, len(log) + 1, 1, now, payload, log[-1].checksum if log else 0)
        )

    while len(log) < 300:
        session = random.choice(list(next_sequence))
        if random.random() < 0.4:
            op = random.choices([SessionOp.OPEN, SessionOp.CLOSE], [9, 1])[0]
            append(wrap(SessionHeader(op, session)))
        if random.random() < 0.1:
            append(CODEC.encode("list"))
        sequence = max(1, next_sequence[session] + random.choice([0, 0, 0, 0, -1, -3, -12, 5]))
        lag = random.choice([0, 1, 3, MAX_RESULTS - 1, MAX_RESULTS, 100])
        for _ in range(random.randint(1, 12)):
            first = max(0, sequence - (lag if random.random() < 0.95 else random.randint(-2, 9)))
            command = commands[(sequence + (random.random() < 0.1)) % len(commands)]
            header = SessionHeader(SessionOp.COMMAND, session, sequence, first)
            append(wrap(header, CODEC.encode(command)))
            sequence = max(1, sequence + random.choices([1, 0, 2, -1], [60, 1, 1, 1])[0])
            next_sequence[session] = max(next_sequence[session], sequence)
    return log


async def compare_with_model(seed: int) -> None:
    random = Random(seed)
    log, model, machine = random_log(random), Model(), Recent()

    def on_applied(first: int, _term: int, results: Sequence[Any]) -> None:
        expected = [model.apply(entry) for entry in log[first - 1 : first - 1 + len(results)]]
        assert list(map(describe, results)) == expected, seed
        assert as_stored(applier.sessions) == model.stored(), seed
        assert machine.recent == model.machine.recent, seed

    def guard(work: Callable[[], None]) -> None:
        try:
            work()
        except Exception as error:
            errors.append(error)

    errors: list[Exception] = []
    applier = Applier(machine, bytes(32), on_applied, guard)
    applier.attach(FakeSource(log, len(log)))
    while applier.applied < len(log) and not errors:
        applier.advance(min(len(log), applier.applied + random.randint(1, 40)))
        await asyncio.sleep(0)
        if random.random() < 0.2:
            applier.sessions.load(applier.sessions.export())
    if errors:
        raise errors[0]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_table, "MAX_RESULTS", MAX_RESULTS)
    monkeypatch.setattr(session_table, "MAX_SESSIONS", MAX_SESSIONS)


@pytest.mark.parametrize(("time_slice", "seeds"), [(1e9, 40), (0.0, 5)])
async def test_sessions_have_outcomes_and_state_of_model(
    monkeypatch: pytest.MonkeyPatch, time_slice: float, seeds: int
) -> None:
    """Without time, every group of commands is cut short after its first."""
    monkeypatch.setattr(apply, "SLICE", time_slice)
    for seed in range(seeds):
        await compare_with_model(seed)
