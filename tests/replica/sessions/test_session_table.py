"""The session table: order, duplicates, the end of sessions, idempotency keys, and its limits."""

import random
from dataclasses import dataclass, make_dataclass
from itertools import takewhile
from math import inf
from typing import Any

import pytest

from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError, IdempotencyConflict
from mosaik.machines import Counter, Machine, command
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.membership import KeyLimits
from mosaik.primitives.session_header import (
    NO_SCOPE,
    SessionHeader,
    SessionId,
    SessionOp,
    stamp,
    unwrap,
    wrap,
)
from mosaik.protocol.calls.encoded_result import EncodedResult
from mosaik.replica.apply.columns import Commands
from mosaik.replica.apply.replay.executor import ReplayExecutor
from mosaik.replica.apply.versions.code import MachineCode
from mosaik.replica.sessions import session_table
from mosaik.replica.sessions.idempotency import SESSION_MS, KeysFull
from mosaik.replica.sessions.session_table import (
    CachedResult,
    Session,
    SessionImage,
    SessionState,
    SessionTable,
    Skipped,
)
from mosaik.state_machine.values.result_codec import ResultCodec, UnavailableResult
from tests.planting import detection_test, replaces, returns


class Notes(Machine, name="notes"):
    sizes: list[int] = []

    @command
    def add(self, size: int) -> bytes | list[int]:
        self.sizes.append(size)
        return bytes(size) if size else self.sizes


@dataclass
class Note:
    size: int


class Receipts(Machine, name="receipts"):
    @command
    def add(self) -> Note:
        return Note(1)


encode = Codec[Any](Notes().command_type).encode


def decoded(outcome: Any) -> Any:
    """Return an outcome as its caller gets it."""
    if isinstance(outcome, CachedResult) and isinstance(outcome.result, EncodedResult):
        return CachedResult(outcome.applied_at, outcome.result.decode(None))
    return outcome


class Replica:
    """A machine and its table, which get the entries that a test makes up."""

    def __init__(self) -> None:
        self.machine = Notes()
        self.table = SessionTable(self.machine)
        self._executor = ReplayExecutor(self.machine, b"", MachineCode(self.machine), self.table)
        self.index = self.time_ms = 0

    def apply(self, payloads: list[bytes], times_ms: list[int], until: float = inf) -> list[Any]:
        results: list[Any] = []
        entries = Commands(self.index + 1, 1, payloads, [0] * len(payloads), times_ms)
        while len(results) < len(payloads):
            results += self._executor.apply(entries.part(len(results), 256), 1, until)
        self.index += len(payloads)
        return [*map(decoded, results)]

    def send(
        self,
        session: int,
        sequence: int,
        size: int = 1,
        *,
        first: int = 1,
        epoch: int = 0,
        key: str = "",
    ) -> Any:
        hashes = key.encode().ljust(16) + NO_SCOPE + size.to_bytes(8) if key else b""
        header = SessionId(session, epoch).header(first, sequence, hashes)
        return self.apply([header + encode(Notes.add(size))], [self.time_ms])[0]


@pytest.fixture
def replica() -> Replica:
    return Replica()


def test_duplicate_gets_the_first_result_although_the_state_has_changed(replica: Replica) -> None:
    commands = [encode(Notes.add(size)) for size in (0, 5)]
    replica.apply(SessionId(1, 0).wrap(1, 1, commands), [0, 0])
    assert replica.send(1, 1, 0) == CachedResult(1, [0])
    assert replica.machine.sizes == [0, 5]


@pytest.mark.parametrize("result", [None, True, 1, 1.0, 2**70, "text", b"\x01"], ids=repr)
def test_cached_atom_keeps_its_type_in_a_snapshot(replica: Replica, result: Any) -> None:
    header, table = SessionHeader(SessionOp.COMMAND, 1, 0, 1, 1), replica.table
    assert table.admit(header, 1, 0) is None
    table.record(header, 1, 0, [result], {})
    rows = Codec[Any](list[SessionState])
    image = table.export()
    table.load(image._replace(rows=rows.decode(rows.encode(image.rows))))
    assert repr(table.admit(header, 2, 0)) == repr(CachedResult(1, result))


def test_duplicate_gets_a_result_of_newer_code_as_the_leader_encoded_it() -> None:
    newer = make_dataclass("Note", [("size", int), ("author", str)])
    header, table = SessionHeader(SessionOp.COMMAND, 1, 0, 1, 1), SessionTable(Receipts())
    encoded = ResultCodec([newer]).encode(newer(1, "ann"))
    assert table.admit(header, 1, 0) is None
    table.record(header, 1, 0, [newer(1, "ann")], {0: encoded})
    outcome: Any = table.admit(header, 2, 0)
    assert (outcome.result.encoded, outcome.result.decode(None)) == (encoded, Note(1))


def test_command_waits_for_an_earlier_one_until_that_is_abandoned(replica: Replica) -> None:
    assert replica.send(1, 2, 2) is Skipped.OUT_OF_ORDER
    assert replica.send(1, 2, 2, first=2) == bytes(2)
    assert isinstance(replica.send(1, 1, 1).result, UnavailableResult)
    assert replica.machine.sizes == [2]


@pytest.mark.parametrize("end", ["expiry", "eviction", "cluster"])
def test_late_duplicate_does_not_begin_an_ended_session_again(
    replica: Replica, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    replica.send(1, 1)
    if end == "cluster":
        replica.table.start_cluster(0)
    monkeypatch.setattr(session_table, "MAX_SESSIONS", 1 if end == "eviction" else 9)
    replica.time_ms = SESSION_MS + (end == "expiry")
    assert replica.send(2, 1, 2, epoch=replica.table.epoch) == bytes(2)
    replica.table.load(replica.table.export())
    assert replica.send(1, 1) is replica.send(3, 1, epoch=1 << 40) is Skipped.NO_SESSION


def test_results_of_the_least_recently_used_sessions_are_dropped_but_not_applied_again(
    replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session_table, "MAX_RESULT_BYTES", 2000)
    for session in range(9):
        replica.send(session, 1, 1000)
    rows = replica.table.export().rows
    assert [row.id for row in rows if isinstance(row, Session) and row.results] == [7, 8]
    assert isinstance(replica.send(0, 1, 1000).result, UnavailableResult)
    assert len(replica.machine.sizes) == 9


def test_key_is_bound_to_its_command_for_exactly_a_day(replica: Replica) -> None:
    replica.send(1, 1, 1, key="a")
    replica.time_ms = SESSION_MS
    assert (
        replica.send(2, 1, 1, key="a") == replica.send(2, 1, 1, key="a") == CachedResult(1, b"\0")
    )
    assert isinstance(replica.send(2, 2, 2, key="a").result, IdempotencyConflict)
    replica.time_ms += 1
    assert isinstance(replica.send(2, 2, 2, key="a").result, IdempotencyConflict)
    assert replica.send(2, 3, 2, key="a") == bytes(2)


def test_full_share_refuses_new_keys_and_answers_repeats(replica: Replica) -> None:
    replica.table.load(SessionImage.empty(), KeyLimits(10, SESSION_MS))
    calls = [("a", 1), ("b", 5 << 20), ("c", 1000), ("d", 1)]
    *_, refused = (replica.send(1, n, size, key=key) for n, (key, size) in enumerate(calls, 1))
    assert isinstance(refused.result, KeysFull)
    repeats = [replica.send(2, n, size, key=key) for n, (key, size) in enumerate(calls[:3], 1)]
    assert [each.result for each in repeats] == [bytes(1), bytes(5 << 20), bytes(1000)]
    replica.table.keys.change_limits(KeyLimits(11, SESSION_MS), 0)
    assert replica.send(1, 5, key="d") == bytes(1)


def test_lower_count_forgets_no_key_and_does_not_count_expired_ones(replica: Replica) -> None:
    for n in range(1, 201):
        replica.send(1, n, key=str(n))
    replica.table.keys.change_limits(KeyLimits(1, 1000), 0)
    assert replica.send(2, 1, key="1") == CachedResult(1, bytes(1))
    assert isinstance(replica.send(2, 2, key="new").result, KeysFull)
    replica.time_ms = 1001
    assert replica.send(2, 3, key="new") == bytes(1)
    assert isinstance(replica.send(2, 4, key="200").result, KeysFull)
    assert replica.table.keys.count(1001) == 1


@pytest.mark.parametrize("seed", range(5))
def test_table_does_not_depend_on_how_entries_are_grouped(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session_table, "MAX_RESULT_BYTES", 1000)
    rng, payloads, times_ms = random.Random(seed), list[bytes](), [0]
    sent = dict.fromkeys(range(3), 250)
    for _ in range(40):
        session, count = rng.randrange(3), rng.randint(1, 6)
        start = sent[session] + rng.choice([0, 0, 0, -2, 1])
        commands = [encode(Notes.add(rng.randint(1, 200))) for _ in range(count)]
        batch = SessionId(session, 0).wrap(start - rng.choice([0, 0, 9]), start, commands)
        payloads += batch if rng.random() < 0.8 else rng.choices(batch, k=count)
        sent[session] = start + count
    for _ in payloads[1:]:
        times_ms.append(times_ms[-1] + rng.choice([0, 0, SESSION_MS // 20]))
    together, singly = Replica(), Replica()
    results = [singly.apply([each], [at])[0] for each, at in zip(payloads, times_ms, strict=True)]
    assert together.apply(payloads, times_ms) == results
    assert together.table.export().rows == singly.table.export().rows
    assert len(singly.machine.sizes) > 10


def runs_agree_with_single_entries(seed: int) -> bool:
    """Apply random chunks, in part with an expired slice, and compare with `admit` and `record` alone."""
    rng, together, singly = random.Random(seed), Replica(), Replica()
    sent, time_ms = dict.fromkeys(range(4), 250), 0
    for _ in range(15):
        payloads, times_ms = list[bytes](), list[int]()
        for session in rng.choices(range(4), k=6):
            count, start = rng.choice([1, 1, 3]), sent[session] + rng.choice([0] * 8 + [-1, 1])
            commands = [encode(Notes.add(rng.randint(1, 200))) for _ in range(count)]
            first = start - rng.choice([0, 0, 0, 0, 2, -1])
            batch = SessionId(session, singly.table.epoch).wrap(first, start, commands)
            caller = stamp("web" if session == 3 or rng.random() < 0.05 else "")
            payloads += [caller + each for each in (batch if rng.random() < 0.9 else commands)]
            sent[session] = start + count
            time_ms += rng.choice([0, 1, SESSION_MS // 8])
            times_ms += [time_ms] * count
        with pytest.MonkeyPatch.context() as patch:
            returns(SessionTable.take_expected, ((), 0)).plant(patch)
            results = singly.apply(payloads, times_ms)
        if together.apply(payloads, times_ms, rng.choice([0, inf])) != results:
            return False
        if together.table.export().rows != singly.table.export().rows:
            return False
    return True


@pytest.mark.slow
def test_runs_across_sessions_agree_with_single_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_table, "MAX_RESULT_BYTES", 600)
    assert all(map(runs_agree_with_single_entries, range(12)))


def _take_known(table, runs, _caller, _time_ms):
    taken = [*takewhile(lambda run: run.session in table._sessions, runs)]
    return taken, sum(run.count for run in taken)


test_planted_bug_is_detected = detection_test(
    {
        "a repeated run is applied again": (
            test_runs_across_sessions_agree_with_single_entries,
            replaces(SessionTable.take_expected, _take_known),
        ),
    }
)


def test_table_is_not_ahead_of_the_applied_entries_after_a_duplicate(replica: Replica) -> None:
    replica.send(1, 1)
    payloads, times_ms = SessionId(1, 0).wrap(1, 1, [encode(Notes.add(1))] * 2), [10, 20]
    results = replica._executor.apply(Commands(2, 1, payloads, [0, 0], times_ms), 1, float("inf"))
    [session] = [row for row in replica.table.export().rows if isinstance(row, Session)]
    assert session.last_used == times_ms[len(results) - 1]


@pytest.mark.parametrize("key", [b"", bytes(32)])
def test_header_round_trips_and_an_invalid_one_is_refused(key: bytes) -> None:
    header = SessionHeader(SessionOp.COMMAND, 7, 5, 2, 3, key)
    entry = seal(EntryKind.COMMAND, 9, 1, 0, SessionId(7, 5).header(2, 3, key) + b"\x05", 0)
    entry._decode = lambda payload: payload[0]
    assert (entry.session, entry.command, entry.payload) == (header, 5, wrap(header, b"\x05"))
    for broken in (b"\xc1", wrap(header)[:-1], b"\xc1\x7f" + wrap(header)[2:]):
        with pytest.raises(CodecError):
            unwrap(broken)


def test_observer_gets_no_results_of_another_caller_with_its_session_id() -> None:
    table, seen = SessionTable(Counter()), list[object]()

    def observe(*results: object) -> None:
        seen.append(results)

    table.observers[7, ""] = observe
    header = SessionHeader(SessionOp.COMMAND, 7, 0, 1, 1, caller="web")
    assert table.admit(header, 1, 0) is None
    table.record(header, 1, 0, [5], {})
    assert not seen
