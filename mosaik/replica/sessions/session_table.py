"""The replicated session table, which applies each command once and in order (thesis §6.3).

Theory of operation
-------------------
A sender that does not learn a command's outcome sends it again, so the log may hold the command twice. Each
sender therefore puts a `SessionHeader`, with the id of its session and a sequence number, before each
command. This table is fed by the same log as the state machine, and is a function of that log alone. Its
limits are therefore part of the log format.

**Order.** A session expects one sequence number. A command with that number is applied. One with a lower
number is a duplicate, and gets the cached result. One with a higher number is refused, because an earlier
command is missing. Each header also names the lowest number for which the sender still waits. The session
skips ahead to it, so an abandoned command blocks nothing, and can no longer be applied.

**Sessions begin with their first command.** A session ends after `SESSION_MS` without use, or as the least
recently used of more than `MAX_SESSIONS`. A late duplicate must not begin it again. So the table counts
the sessions that have begun in its *epoch*, and a header carries an epoch from before its session began.
When a session ends, the *horizon* moves past the epoch at which it began, and no header below the horizon
begins a session. Each cluster has its own range of epochs, so sessions end with their cluster.

**Results** are cached in encoded form, which a later command or the caller cannot modify. Numbers and None,
the most common results, are cached as they are, which costs no work per command. Results are
discarded once the sender has them. A result is also dropped when more recently used sessions and later
commands hold `MAX_RESULT_BYTES`. The expected sequence number stays, so its command is not applied again,
and one byte tells whether that command was rejected.

**A repeat** is an entry whose command the leader has left out. It is admitted as that command would be,
except that it is never applied. If its idempotency key has expired, its sequence number stays unused, and the
sender tries again.

**Callers.** A session belongs to the caller that began it, and each caller has its own idempotency keys.
The table also holds the `Access` record. It refuses the entries of a revoked caller, which a member
that has not applied the revocation may still propose. A duplicate keeps its first outcome.

**A purge**, which erases deleted data, drops all cached results. The table holds its `PurgeState` too.

`admit` and `record` handle one entry of any kind. Nearly all entries are the command that their session
expects next. `take_expected` and `record_runs` handle many of those at once, across sessions. The table
changes only for those that were then applied, and does not depend on how entries are grouped.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import cached_property
from typing import Any, Final, NamedTuple, cast

from msgspec import Struct
from msgspec.msgpack import encode as encode_plain
from msgspec.structs import replace

from mosaik.encoding.size import size_against
from mosaik.errors import CodecError, IdempotencyConflict, Rejected, VersionNotInForce
from mosaik.primitives.access import Access, access_codec
from mosaik.primitives.hard_state import SnapshotMetadata
from mosaik.primitives.membership import DEFAULT_KEY_LIMITS, KeyLimits
from mosaik.primitives.position import MAX_COUNT
from mosaik.primitives.session_header import SessionHeader, SessionId, SessionOp, SessionRun
from mosaik.protocol.calls.encoded_result import EncodedResult
from mosaik.protocol.calls.key_conflict import key_conflict
from mosaik.replica.sessions.idempotency import (
    MAX_RESULT_BYTES,
    SESSION_MS,
    KeysFull,
    refusal_of,
    scoped_key,
)
from mosaik.replica.sessions.keys.pages import PageStore
from mosaik.replica.sessions.keys.table import FirstUse, KeysAhead, KeyTable
from mosaik.replica.sessions.purge_state import PurgeState, PurgeStep, step_codec
from mosaik.state_machine.protocol.internals import internals_of, result_codec_of
from mosaik.state_machine.protocol.returned import ReturnedReader
from mosaik.state_machine.protocol.state_machine import StateMachine
from mosaik.state_machine.values.result_codec import (
    NO_OUTCOME,
    NO_RESULT,
    STAND_INS,
    ResultCodec,
    UnavailableResult,
    stand_in_for,
)
from mosaik.state_machine.values.shapes import ATOMS

#: Limit: Sessions of members and clients
#: Value: The {MAX_SESSIONS} most recently used, each until {mosaik.replica.sessions.idempotency.SESSION_MS
#:     / 3_600_000} hours after its last use
#: Beyond it: `OutcomeUnknown` for a command that was being retried. Other commands move to a new session.
#: Remedy: Usually no action is needed, because idle sessions end first.
#: Note: A *session* is the identity under which a node or client numbers its commands. All sessions end
#:     when a [new cluster begins](docs/explanation/guarantees.md#when-a-new-cluster-begins).
MAX_SESSIONS: Final = 10_000
#: The bytes that a cached result counts besides its own.
_RESULT_OVERHEAD: Final = 32
#: The most dropped results of a session whose kind is kept. No sender has more commands in flight.
_MAX_DROPPED: Final = 4096
_SCALARS: Final = frozenset((type(None), bool, int, float))

type _Observer = Callable[[int, int, Sequence[Any]], None]
#: An encoded result, or one of `_SCALARS` that MessagePack can hold.
_Cached = bytes | bool | int | float | None


class CachedResult(Struct, frozen=True, gc=False):
    """The outcome of a retried command: the log index and the result from when it was first applied.

    If the result is an `UnavailableResult`, ``applied_at`` may be the index of a later entry.
    """

    applied_at: int
    result: Any


class Skipped(Enum):
    """Why a command in the log was not applied. Its sequence number stays unused, so it can be retried."""

    #: The session has ended, or belongs to another cluster or caller.
    NO_SESSION = 0
    OUT_OF_ORDER = 1
    #: The entry is a repeat without its command, but the command is new. The sender must send it again.
    NO_COMMAND = 2


class Deferred(VersionNotInForce):
    """The outcome of a command that the leader cannot run yet, as during an upgrade.

    mosaik sends the command again later, so the application never sees this error. See `versions.deferral`.
    """


class _Epochs(Struct, array_like=True, tag=0):
    epoch: int
    horizon: int


class Session(Struct, array_like=True, tag=1, gc=False):
    """One sender's session: the sequence number that it expects next, and its latest results.

    ``results`` and their log ``indices`` belong to the sequence numbers just below ``expected``. ``size`` is
    the total length of the encoded results. ``dropped`` has one byte for each of the commands before those,
    whose results were dropped. The byte selects a placeholder from `STAND_INS`, which tells whether the
    command was rejected.
    """

    id: int
    began: int
    last_used: int = 0
    expected: int = 1
    indices: list[int] = []
    results: list[_Cached] = []
    size: int = 0
    caller: str = ""
    dropped: bytes = b""

    def copy(self) -> Session:
        return replace(self, indices=self.indices.copy(), results=self.results.copy())


#: One item of the table, as a snapshot holds it.
SessionState = _Epochs | Session | Access | PurgeState


class SessionImage(NamedTuple):
    """An unchanging copy of the session table at one log index, which another thread may encode."""

    rows: list[SessionState]
    keys: KeyTable

    @classmethod
    def empty(cls) -> SessionImage:
        return cls([], KeyTable())

    def needs_result_after(self, index: int) -> bool:
        """Return True if a retry may still ask for the result of a command after the log index ``index``.

        Members' own sessions do not count, because a member gets its results from its own replica.
        """
        return self.keys.last_index > index or any(
            isinstance(row, Session) and not row.id & 1 and max(row.indices, default=0) > index
            for row in self.rows
        )


def size_of_row(row: SessionState) -> int:
    """Return the approximate bytes of the cached results in one item of the session table in a snapshot."""
    return row.size + _RESULT_OVERHEAD * len(row.results) if isinstance(row, Session) else 0


def _length(results: Sequence[_Cached]) -> int:
    return sum([len(each) for each in results if type(each) is bytes])


def _are_plain(atoms: Sequence[Any]) -> bool:
    """Return True if MessagePack can encode these simple values directly, within `MAX_RESULT_BYTES`."""
    try:
        limit = MAX_RESULT_BYTES
        return size_against(atoms, limit) <= limit and len(encode_plain(atoms)) <= limit
    except OverflowError, UnicodeError:
        return False


class SessionTable:
    """Remembers which commands have run, by sequence number and idempotency key, so that none runs twice.

    Attributes:
        epoch: A counter that rises with each new session. A new session's headers carry its value, which
            tells them from late duplicates of an ended session. It is 0 until a cluster has started.
        keys: The idempotency keys. `load` replaces the object.
        store: Where this replica keeps the pages of those keys.
        access: The names of the revoked credentials. A change replaces the object.
        purge: The latest purge of deleted data, and the former members. A change replaces the object.
        on_purge: Called with the index of each step of a purge, before the next entry is applied.
        observers: By session id and caller, a function that gets the first sequence number, the first
            index and the original results of commands when they are applied. It is not replicated.
    """

    def __init__(
        self, machine: StateMachine[Any, Any, Any], store: PageStore | None = None
    ) -> None:
        self._machine = machine
        self.observers: Final[dict[tuple[int, str], _Observer]] = {}
        self.on_purge: Callable[[int], None] = lambda _: None
        self.store: Final = store or PageStore()
        self.keys = KeyTable()
        self.load(SessionImage.empty())

    @cached_property
    def codec(self) -> ResultCodec:
        return result_codec_of(self._machine)

    @cached_property
    def _returned(self) -> Callable[[None], ReturnedReader] | None:
        return internals_of(self._machine).returned

    def __len__(self) -> int:
        return len(self._sessions)

    def export(self) -> SessionImage:
        """Return a copy of the table, as for a snapshot.

        The immutable pages that hold the idempotency keys are shared, not copied.
        """
        sessions = map(Session.copy, self._sessions.values())
        epochs = _Epochs(self.epoch, self._horizon)
        return SessionImage([epochs, self.purge, *sessions, self.access], self.keys.copy())

    def load(self, image: SessionImage, limits: KeyLimits = DEFAULT_KEY_LIMITS) -> None:
        """Replace the contents with a copy from `export`. ``limits`` apply to its idempotency keys."""
        self.epoch = self._horizon = self._result_bytes = 0
        #: All sessions, and those that may have results. Both start with the least recently used.
        self._sessions: OrderedDict[int, Session] = OrderedDict()
        self._with_results: OrderedDict[int, Session] = OrderedDict()
        self.keys.discard()
        self.keys = image.keys.copy(self.store)
        self.keys.limits = limits
        self.access = Access()
        self.purge = PurgeState()
        for row in image.rows:
            if isinstance(row, Session):
                self._sessions[row.id] = self._with_results[row.id] = row.copy()
                self._result_bytes += size_of_row(row)
            elif isinstance(row, Access):
                self.access = row
            elif isinstance(row, PurgeState):
                self.purge = row
            else:
                self.epoch, self._horizon = row.epoch, row.horizon

    def fork(self) -> SessionTable:
        """Return a copy with which the leader can detect duplicates among commands not yet committed.

        It makes the same decisions that this table will make when it gets those commands. It has none of the
        results so far. It has no observers, which would acknowledge a command early. It does not track the
        former members, because no decision depends on them.
        """
        fork = SessionTable(self._machine)
        fork.codec = self.codec
        fork.epoch, fork._horizon = self.epoch, self._horizon
        fork.access, fork.purge = self.access, self.purge
        fork.keys = KeysAhead(self.keys)
        for it in self._sessions.values():
            fork._sessions[it.id] = Session(
                it.id, it.began, it.last_used, it.expected, caller=it.caller
            )
        return fork

    def start_cluster(self, time_ms: int) -> None:
        """End all sessions, because a new cluster starts from this state, as after a restore.

        The idempotency keys stay, because the state still has the effects of their commands.
        """
        while self._sessions:
            self._end_oldest()
        self.epoch = self._horizon = max(self.epoch + 1, time_ms << 20)

    def change_configuration(self, metadata: SnapshotMetadata) -> None:
        """Remember the members that the newest membership change in ``metadata`` has removed.

        Their files may still hold deleted data, which a purge must account for.
        """
        self.purge = self.purge.after_configuration(metadata)

    def has_ended(self, session: SessionId) -> bool:
        """Return True if no further command of this session can be applied."""
        return session.epoch < self._horizon and session.number not in self._sessions

    def awaits(self, session: int, sequence: int) -> bool:
        """Return True if the session exists, and still accepts a command with this sequence number."""
        found = self._sessions.get(session)
        return found is not None and sequence >= found.expected

    def is_repeat(self, header: SessionHeader, time_ms: int) -> bool:
        """Return True if a command must be skipped, as its sequence number or idempotency key was used.

        That is also assumed if its session has ended. This changes nothing. It raises `UnreadablePage` if a
        page of keys is corrupt.
        """
        if header.session not in self._sessions:
            if header.epoch < self._horizon:
                return True
        elif not self.awaits(header.session, header.sequence):
            return True
        return bool(header.key) and self.keys.find(scoped_key(header), time_ms) is not None

    def admit(self, header: SessionHeader, index: int, time_ms: int) -> object:
        """Decide whether a command in the log must run. Return None if so, and otherwise its outcome.

        That outcome may be the cached result of a duplicate, or a refusal. After None, the caller must apply
        the command and then call `record`.
        """
        if header.caller and (refusal := self.access.refusal(header.caller)) is not None:
            return self._refuse(header, index, refusal)
        if header.op is SessionOp.ACCESS:
            with suppress(
                CodecError
            ):  # Only a faulty member proposes that. Every replica skips it.
                self.access = self.access.merge(access_codec.decode(header.change))
            return CachedResult(index, None)
        if header.op is SessionOp.PURGE:
            with suppress(CodecError):  # As above, every replica skips it.
                self._apply_purge(step_codec.decode(header.change), index)
            return CachedResult(index, None)
        if header.first_unanswered > MAX_COUNT:  # Counting on from it could overflow a snapshot.
            return Skipped.NO_SESSION
        session = self._sessions.get(header.session)
        if session is None:
            if not self._horizon <= header.epoch <= self.epoch:
                return Skipped.NO_SESSION
            session = Session(header.session, self.epoch, caller=header.caller)
            self._sessions[header.session] = session
            self.epoch += 1
        elif session.caller != header.caller:
            return Skipped.NO_SESSION
        self._use(session, time_ms)
        self._end_unused(time_ms)
        unanswered = session.expected - header.first_unanswered
        if len(session.results) > unanswered:
            self._drop_results(session, len(session.results) - unanswered)
            session.expected = max(session.expected, header.first_unanswered)
        if header.op is SessionOp.CLOSE:
            return CachedResult(index, None)
        if (age := session.expected - header.sequence) < 0:
            return Skipped.OUT_OF_ORDER
        if age:
            return self._recall(session, age, index)
        known = self._admit_key(header, time_ms) if header.key else None
        if known is None:
            return Skipped.NO_COMMAND if header.op is SessionOp.REPEAT else None
        if isinstance(known, Rejected):
            outcome, encoded = CachedResult(index, known), self.codec.encode(known)
        else:
            encoded = self.keys.result(known)
            outcome = self._decode(known.log_index, encoded)
        self._cache(session, [outcome.applied_at], [encoded], len(encoded))
        return outcome

    def _admit_key(self, header: SessionHeader, time_ms: int) -> FirstUse | Rejected | None:
        """Look up a command's idempotency key, and return None if the key is new and the command must run.

        Otherwise return the key's first use, or the error if the key belongs to a different command or would
        exceed a limit.
        """
        hashes = scoped_key(header)
        if (use := self.keys.find(hashes, time_ms)) is not None:
            return use if use.hashes == hashes else key_conflict(use.log_index)
        limit = self.keys.exceeded(header.caller, header.scope, time_ms)
        return None if limit is None else refusal_of(limit, self.keys.limits)

    def _apply_purge(self, step: PurgeStep, index: int) -> None:
        self.purge = self.purge.after(step, index)
        if self.purge.index == index:
            self.keys.purge()
            for session in self._with_results.values():
                self._drop_unanswered(session, len(session.results))
        self.on_purge(index)

    def _refuse(self, header: SessionHeader, index: int, refusal: Rejected) -> object:
        """Return the outcome of a command whose caller's credential is revoked, and change nothing.

        That is normally ``refusal``. But a refusal says that the command had no effect, so a retry of a
        command that was already applied gets its original outcome.
        """
        if header.op not in (SessionOp.COMMAND, SessionOp.REPEAT):
            return refusal
        session = self._sessions.get(header.session)
        if session is None:
            return Skipped.NO_SESSION if header.epoch < self._horizon else refusal
        if session.caller == header.caller and header.sequence < session.expected:
            return self._recall(session, session.expected - header.sequence, index)
        return refusal

    def _recall(self, session: Session, age: int, index: int) -> CachedResult:
        """Return the cached outcome of a retried command.

        ``age`` is 1 for the session's latest command, 2 for the one before it, and so on.
        """
        if (beyond := age - len(session.results)) > 0:
            is_known = beyond <= len(session.dropped)
            stand_in = STAND_INS[session.dropped[-beyond]] if is_known else NO_OUTCOME
            return CachedResult(index, UnavailableResult(stand_in))
        applied_at, cached = session.indices[-age], session.results[-age]
        return (
            self._decode(applied_at, cached)
            if isinstance(cached, bytes)
            else CachedResult(applied_at, cached)
        )

    def _decode(self, index: int, encoded: bytes) -> CachedResult:
        """Decode a cached result for a retried command.

        A `Machine`'s result stays encoded, because its caller may run another release and decodes it itself.
        """
        if self._returned is None or encoded in STAND_INS:
            return CachedResult(index, self.codec.decode(encoded))
        returned = self._returned(None)
        result = returned.codec.decode(encoded)
        if type(result) not in ATOMS and not isinstance(result, KeysFull | IdempotencyConflict):
            result = EncodedResult(encoded, index, returned)
        return CachedResult(index, result)

    def record(
        self,
        header: SessionHeader,
        index: int,
        time_ms: int,
        results: Sequence[Any],
        known: Mapping[int, bytes],
    ) -> None:
        """Cache the result of the command that `admit` has just let run, and remember its idempotency key.

        ``results`` has exactly one item. ``known`` maps position 0 to that result's encoding, unless the
        result is a simple value such as a number.
        """
        cached = self._all_to_cached(results, known)
        self._cache(self._sessions[header.session], [index], cached, _length(cached))
        if header.key:
            encoded = known[0] if known else self.codec.encode(results[0])
            self.keys.add(
                scoped_key(header),
                time_ms,
                index,
                encoded,
                caller=header.caller,
                scope=header.scope,
            )
        if (observer := self.observers.get((header.session, header.caller))) is not None:
            observer(header.sequence, index, results)

    def take_expected(
        self, runs: Iterable[SessionRun], caller: str, time_ms: int
    ) -> tuple[list[SessionRun], int]:
        """Find the leading commands that are certainly no duplicates, so that they can be applied in bulk.

        Each of ``runs`` describes consecutive commands of one session. Return the leading runs that start at
        the sequence number which their session expects next, and their number of commands. `admit` would let
        all these commands pass at any timestamp up to ``time_ms``. This changes nothing.
        """
        sessions, count = self._sessions, 0
        taken: list[SessionRun] = []
        if not sessions or next(iter(sessions.values())).last_used < time_ms - SESSION_MS:
            return taken, count  # A session may end on the way.
        if caller and self.access.refusal(caller) is not None:
            return taken, count
        expected: dict[int, int] = {}
        for run in runs:
            session = sessions.get(run.session)
            if (
                session is None
                or session.caller != caller
                or run.sequence != expected.get(run.session, session.expected)
                or not run.first_unanswered <= run.sequence <= MAX_COUNT
            ):
                break
            expected[run.session] = run.sequence + run.count
            count += run.count
            taken.append(run)
        return taken, count

    def record_runs(
        self,
        runs: Iterable[SessionRun],
        index: int,
        times_ms: Sequence[int],
        results: Sequence[Any],
        known: Mapping[int, bytes],
    ) -> None:
        """Cache the results of commands that were applied in bulk, and advance their sessions.

        ``runs`` come from `take_expected`. The effect is that of `admit` and `record` for each command. There
        is one result per applied command, and the first command is at log index ``index``.
        """
        cached = self._all_to_cached(results, known)
        start = 0
        for run in runs:
            own = cached[start : start + run.count]
            if not own:
                break
            session, stop = self._sessions[run.session], start + len(own)
            self._use(session, times_ms[stop - 1])
            answered = len(session.results) - (run.sequence - run.first_unanswered)
            if answered > 0:
                self._drop_results(session, answered)
            size = 0 if cached is results else _length(own)
            self._cache(session, range(index + start, index + stop), own, size)
            if (observer := self.observers.get((session.id, session.caller))) is not None:
                observer(run.sequence, index + start, results[start:stop])
            start = stop

    def _all_to_cached(
        self, results: Sequence[Any], known: Mapping[int, bytes]
    ) -> Sequence[_Cached]:
        """Return the results as the cache holds them: numbers and None as they are, and others encoded.

        ``known`` has the encodings that already exist, by position. If no result needs encoding, the return
        value is ``results`` itself.
        """
        if len(known) == len(results):
            return [*known.values()]
        if known or not _are_plain(results):
            return [
                known[at] if at in known else self._to_cached(it) for at, it in enumerate(results)
            ]
        if _SCALARS.issuperset(map(type, results)):
            return results
        return [it if type(it) in _SCALARS else encode_plain(it) for it in results]

    def _to_cached(self, atom: Any) -> _Cached:
        is_scalar = type(atom) in _SCALARS and _are_plain([atom])
        return cast("_Cached", atom) if is_scalar else self.codec.encode(atom)

    def _use(self, session: Session, time_ms: int) -> None:
        session.last_used = time_ms
        self._sessions.move_to_end(session.id)
        self._with_results[session.id] = session
        self._with_results.move_to_end(session.id)

    def _end_unused(self, time_ms: int) -> None:
        sessions, oldest = self._sessions, time_ms - SESSION_MS
        while len(sessions) > MAX_SESSIONS or next(iter(sessions.values())).last_used < oldest:
            self._end_oldest()

    def _end_oldest(self) -> None:
        _, session = self._sessions.popitem(last=False)
        self._with_results.pop(session.id, None)
        self._result_bytes -= size_of_row(session)
        self._horizon = max(self._horizon, session.began + 1)

    def _cache(
        self, session: Session, indices: Iterable[int], results: Sequence[_Cached], size: int
    ) -> None:
        session.expected += len(results)
        session.indices += indices
        session.results += results
        session.size += size
        self._result_bytes += size + _RESULT_OVERHEAD * len(results)
        while self._result_bytes > MAX_RESULT_BYTES:
            oldest = next(iter(self._with_results.values()))
            if not oldest.results:
                del self._with_results[oldest.id]
            elif (
                self._result_bytes - _RESULT_OVERHEAD - _length(oldest.results[:1])
                >= MAX_RESULT_BYTES
            ):
                self._drop_unanswered(oldest, 1)
            else:
                break

    def _drop_unanswered(self, session: Session, count: int) -> None:
        """Drop a session's oldest ``count`` cached results, although its sender may not have received them.

        Remember for each whether the command was rejected, so that a retry still learns that much.
        """
        kinds = bytes(
            STAND_INS.index(stand_in_for(each) if isinstance(each, bytes) else NO_RESULT)
            for each in session.results[max(0, count - _MAX_DROPPED) : count]
        )
        dropped = session.dropped + kinds
        self._drop_results(session, count)
        session.dropped = dropped[-_MAX_DROPPED:]

    def _drop_results(self, session: Session, count: int) -> None:
        session.dropped = b""
        size = session.size
        if count >= len(session.results):
            count = len(session.results)
        elif size:
            size = _length(session.results[:count])
        session.size -= size
        self._result_bytes -= size + _RESULT_OVERHEAD * count
        del session.results[:count], session.indices[:count]
