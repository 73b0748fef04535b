"""The client side of sessions, which make commands exactly-once (thesis §6.3).

The replicated side is `mosaik.groups.runtime.machine.session_table`.
"""

from __future__ import annotations

import asyncio
import os
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Any, Final, Generic, Self, TypeVar, overload

from mosaik.errors import (
    ConfigError,
    GroupError,
    Offline,
    OutcomeUnknown,
    Rejected,
    ResultUnavailable,
    SequenceConflict,
    SessionExpired,
    VersionNotInForce,
)
from mosaik.groups.runtime.machine.session_table import (
    MAX_RESULTS,
    CachedResult,
    ResultDiscarded,
    SequenceReused,
    UnknownSession,
)
from mosaik.groups.when import When
from mosaik.machines.calls import Returning
from mosaik.machines.values.result_codec import UnavailableResult
from mosaik.primitives.position import MAX_COUNT, Applied
from mosaik.primitives.session_header import SessionHeader, SessionOp, wrap

C = TypeVar("C")
Q = TypeVar("Q")
R = TypeVar("R")
T = TypeVar("T")

#: The limit on concurrent commands in a session. It is half of the results that replicas cache,
#: which leaves room for commands that finish late.
_MAX_CONCURRENT: Final = MAX_RESULTS // 2
#: The size in bytes of the random offset that `skip_ahead` adds.
_SKIP_BYTES: Final = 5
#: The longest pause before a command is retried, in seconds.
_RETRY_DELAY: Final = 0.1
#: Seconds to wait for the group to come online before retrying anyway.
_ONLINE_TIMEOUT: Final = 2.0


@dataclass(frozen=True)
class Proposer:
    """What a `Session` needs from the group that it writes to. The bound methods keep that handle alive."""

    #: Validates a command and returns the encoding by which a retry is recognized.
    encode: Callable[[Any], bytes]
    #: Replicates a command's payload, with the outcomes of `Group.execute`. Errors carry the command.
    propose: Callable[[Any, bytes], Awaitable[Applied[Any]]]
    when: Callable[[], When]


class Session(Generic[C, Q, R]):
    """A client session, in which each command is applied exactly once (thesis §6.3).

    `Group.session` opens one. Each command gets a sequence number. Where `Group.execute` would
    raise `Offline` or `OutcomeUnknown`, the session retries under the same sequence number.
    Replicas recognize a duplicate and return its original result.

    Concurrent commands of a session may be applied in any order. If the order matters, await each
    command before submitting the next.

    To survive a crash of the client, take a number from `reserve` and save it, with `id` and
    `next_sequence`, before executing the command. After the restart, resume the session with
    `Group.session` and execute the same command with that number.

    Attributes:
        id: The session's id, a random 63-bit integer.
    """

    def __init__(self, proposer: Proposer, id: int, *, next_sequence: int = 1) -> None:
        self._proposer = proposer
        self.id: Final = id
        self._next_sequence = next_sequence
        #: Sequence numbers that are reserved but not yet submitted. Unlike a dict, an OrderedDict
        #: finds its first key in constant time after many deletions.
        self._reserved: OrderedDict[int, None] = OrderedDict()
        #: The highest sequence number that this object has submitted.
        self._highest = 0
        #: Submitted sequence numbers without a result. Replicas keep the results from the lowest of these.
        self._unanswered: set[int] = set()
        #: The same numbers as a heap. Answered ones are removed when they reach the top.
        self._lowest: list[int] = []
        #: The unanswered numbers that a caller is awaiting. The others timed out and may be retried.
        self._awaited: set[int] = set()
        self._slots = asyncio.Semaphore(_MAX_CONCURRENT)
        #: True once this object has submitted a new sequence number. Until then, the caller of a
        #: resumed session may ask for any cached result in any order, so none may be discarded.
        self._has_submitted = False
        self._closed = False

    @property
    def next_sequence(self) -> int:
        """The lowest unused sequence number. Save it with `id` to resume the session later.

        A resumed session skips far ahead of the saved value, so that new commands do not reuse
        numbers of the previous process.
        """
        return self._next_sequence

    def reserve(self) -> int:
        """Reserve a sequence number for a later ``execute(command, sequence=...)``.

        Save the number and `id` before executing the command. After a crash, the next process can
        then retry the command under the same number.

        Use reserved numbers roughly in order. `execute` raises `GroupError` for a number that is
        1,024 or more ahead of the lowest reserved number that is still unused.

        Returns:
            The sequence number.
        """
        sequence, self._next_sequence = self._next_sequence, self._next_sequence + 1
        self._reserved[sequence] = None
        return sequence

    @overload
    async def execute(
        self, command: Returning[C, T], *, sequence: int | None = ..., timeout: float | None = ...
    ) -> Applied[T]: ...
    @overload
    async def execute(
        self, command: C, *, sequence: int | None = ..., timeout: float | None = ...
    ) -> Applied[R]: ...
    async def execute(
        self, command: Any, *, sequence: int | None = None, timeout: float | None = None
    ) -> Applied[Any]:
        """Replicate a command exactly once, retrying until its result is known.

        Args:
            command: A value of the state machine's command type.
            sequence: A number from `reserve`, possibly of an earlier process. By default, the
                command gets the next unused number.
            timeout: Seconds after which to give up. By default, there is no limit.

        Returns:
            The log index at which the command was applied, with the state machine's result as
            ``.result``. A retry returns the original index and result.

        Raises:
            Rejected: The state machine refused the command. A retry raises it again.
            OutcomeUnknown: The timeout expired; retry with the same ``sequence`` to learn the
                outcome. Or the result for ``sequence`` is no longer cached.
            Offline: The timeout expired while 512 other commands were in progress. The command was
                not submitted. With an explicit ``sequence``, this case raises `OutcomeUnknown`.
            SequenceConflict: ``sequence`` was used for another command. This command was not
                applied.
            ResultUnavailable: The command was applied, but this node has since restored a snapshot
                that could not hold the result.
            SessionExpired: The session is closed or discarded, or belongs to an earlier cluster.
            GroupError: A much lower reserved number is still unused. The command was not
                submitted.
            VersionNotInForce: The command needs a newer machine version. It was not applied.
            CodecError: The command is not of the machine's command type, or is too large.
            ConfigError: ``sequence`` is out of range.
            ClusterLost: This node accepts no more commands.
            GroupTerminated: The group has ended on this node.
        """
        if self._closed:
            raise SessionExpired(
                f"session {self.id} was closed; open a new one with Group.session()"
            )
        if sequence is not None and not 0 < sequence < MAX_COUNT:
            raise ConfigError(
                f"a sequence number must be from 1 to {MAX_COUNT - 1}, not {sequence}"
            )
        payload = self._proposer.encode(command)
        deadline = None if timeout is None else asyncio.get_running_loop().time() + timeout
        try:
            async with asyncio.timeout_at(deadline):
                await self._slots.acquire()
        except TimeoutError as error:
            # An earlier process may have submitted a command that has an explicit sequence number.
            error_type = Offline if sequence is None else OutcomeUnknown
            raise error_type(
                f"the command was not submitted: {_MAX_CONCURRENT} other commands of "
                f"session {self.id} were still in progress after {timeout} s",
                [command],
            ) from error
        try:
            if sequence is not None:
                self._require_within_window(sequence)
                self._next_sequence = max(self._next_sequence, sequence + 1)
                return await self._execute_sequence(command, payload, sequence, deadline)
            while True:
                self._require_within_window(self._next_sequence)
                try:
                    return await self._execute_sequence(
                        command, payload, self.reserve(), deadline, is_new=True
                    )
                except SequenceConflict:
                    continue  # Another process has resumed the session; take the next number.
        finally:
            self._slots.release()

    def _require_within_window(self, sequence: int) -> None:
        first = next(iter(self._reserved), sequence)
        if sequence - first >= MAX_RESULTS:
            raise GroupError(
                f"command {sequence} of session {self.id} was not submitted: sequence "
                f"number {first} is reserved but unused, and replicas cache at most "
                f"{MAX_RESULTS} results. Execute that command first, or open a new session"
            )

    async def _execute_sequence(
        self,
        command: C,
        payload: bytes,
        sequence: int,
        deadline: float | None,
        *,
        is_new: bool = False,
    ) -> Applied[R]:
        if sequence in self._reserved:
            del self._reserved[sequence]
            self._has_submitted = True
        self._highest = max(self._highest, sequence)
        self._awaited.add(sequence)
        try:
            async with asyncio.timeout_at(deadline):
                applied = await self._retry_until_known(command, payload, sequence, is_new)
        except TimeoutError as error:
            raise OutcomeUnknown(
                f"outcome unknown: command {sequence} of session {self.id} timed out. "
                f"Retry with sequence={sequence} to learn its outcome",
                [command],
            ) from error
        finally:
            self._awaited.discard(sequence)
        self._unanswered.discard(sequence)
        if isinstance(applied.result, Rejected):
            raise applied.result
        return applied

    def _first_unanswered(self, sequence: int) -> int:
        """Mark ``sequence`` as unanswered, and return the lowest number whose result is still needed.

        Replicas cache `MAX_RESULTS` results per session. A command that timed out is dropped once
        that many later ones have been submitted. Its caller has already received `OutcomeUnknown`.
        """
        if sequence not in self._unanswered:
            self._unanswered.add(sequence)
            heappush(self._lowest, sequence)
        if not self._has_submitted:
            return 0
        oldest = min(sequence, self._highest + 1 - MAX_RESULTS)
        while True:
            first = self._lowest[0]
            if first in self._unanswered and (first >= oldest or first in self._awaited):
                return min(first, next(iter(self._reserved), first))
            self._unanswered.discard(heappop(self._lowest))

    async def _retry_until_known(
        self, command: C, payload: bytes, sequence: int, is_new: bool
    ) -> Applied[R]:
        """Propose a command until it has a result. ``is_new`` means that no log can hold it yet."""
        while True:
            header = SessionHeader(
                SessionOp.COMMAND, self.id, sequence, self._first_unanswered(sequence)
            )
            try:
                applied = await self._proposer.propose(command, wrap(header, payload))
            except (Offline, OutcomeUnknown) as error:
                is_new = is_new and isinstance(error, Offline)  # Offline: still in no log.
                await _wait_before_retry(self._proposer)
                continue
            except VersionNotInForce:
                self._unanswered.discard(sequence)
                raise
            outcome = applied.result
            if isinstance(outcome, CachedResult):
                if isinstance(outcome.result, UnavailableResult):
                    self._unanswered.discard(sequence)
                    raise ResultUnavailable(
                        f"command {sequence} of session {self.id} was applied at index "
                        f"{outcome.applied_at}, but its result could not be restored from a "
                        "snapshot. Do not repeat the command. Declare the result's classes in the "
                        "machine's result_type",
                        index=outcome.applied_at,
                    )
                return Applied(outcome.applied_at, outcome.result)
            self._unanswered.discard(sequence)
            if isinstance(outcome, ResultDiscarded):
                if self._next_sequence <= outcome.first_unanswered:
                    self._next_sequence = skip_ahead(outcome.first_unanswered)
                    self._reserved.clear()  # All reserved numbers are obsolete.
                if is_new:
                    raise SequenceConflict(
                        f"session {self.id} has advanced past the sequence number of a new command"
                    )
                raise OutcomeUnknown(
                    f"outcome unknown: session {self.id} has advanced past command "
                    f"{sequence}, whose result is no longer cached. After a restart, "
                    "retry unanswered commands before submitting new ones",
                    [command],
                )
            if isinstance(outcome, SequenceReused):
                raise SequenceConflict(
                    f"session {self.id} used sequence number {sequence} for another "
                    "command; this command was not applied"
                )
            assert isinstance(outcome, UnknownSession), outcome
            raise SessionExpired(
                f"session {self.id} has expired: it was closed, was idle for a day of log time, "
                "was evicted by newer sessions, or belongs to an earlier cluster. Its last commands "
                "may have been applied; check before retrying them in a new session",
                may_have_applied=not is_new,
            )

    async def close(self) -> None:
        """Close the session, so that the replicas can discard its cached results.

        This is best effort and does not raise `GroupError`. A session that is not closed expires
        after a day without use.
        """
        if not self._closed:
            header = SessionHeader(SessionOp.CLOSE, self.id)
            with suppress(GroupError):
                # Propose first: a call from the wrong event loop must leave the session open.
                proposed = self._proposer.propose(None, wrap(header))
                self._closed = True
                await proposed
            self._closed = True

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class SharedSession:
    """The session behind `Group.execute_once`. It is opened on first use and replaced if it expires."""

    def __init__(self) -> None:
        self._session: Session[Any, Any, Any] | None = None
        self._opening: Final = asyncio.Lock()

    async def execute(
        self,
        command: Any,
        timeout: float,
        open_new: Callable[[], Awaitable[Session[Any, Any, Any]]],
    ) -> Applied[Any]:
        """Apply a command exactly once; see `Group.execute_once`."""
        deadline = asyncio.get_running_loop().time() + timeout
        while True:
            session = self._session
            try:
                async with asyncio.timeout_at(deadline):
                    session = session or await self._open(open_new)
                    return await session.execute(command)
            except TimeoutError:
                if session is None:
                    raise Offline(
                        f"the command was not applied: no leader was reached within {timeout:g} s. "
                        "Retrying is safe",
                        [command],
                    ) from None
                reason = f"it was not confirmed within {timeout:g} s"
            except SessionExpired as error:
                if self._session is session:
                    self._session = None
                if not error.may_have_applied:
                    continue
                reason = "its session expired while it was retried"
            raise OutcomeUnknown(
                f"outcome unknown: the command may have been applied, but {reason}. Check before "
                "retrying",
                [command],
            )

    async def _open(
        self, open_new: Callable[[], Awaitable[Session[Any, Any, Any]]]
    ) -> Session[Any, Any, Any]:
        async with self._opening:
            session = self._session = self._session or await open_new()
            return session


def skip_ahead(sequence: int) -> int:
    """Return a sequence number far enough above ``sequence`` to be unused.

    A process that resumes a session cannot know how many commands followed the number that it
    saved. If it reused such a number for an equal command, it would get the old result and the new
    command would not be applied.
    """
    return sequence + 1 + int.from_bytes(os.urandom(_SKIP_BYTES))


async def open_session(proposer: Proposer) -> Session[Any, Any, Any]:
    """Register a new session in the log, retrying until that succeeds."""
    # 63 random bits do not collide in practice, and fit a signed 64-bit database column.
    id_ = int.from_bytes(os.urandom(8)) >> 1
    payload = wrap(SessionHeader(SessionOp.OPEN, id_))
    while True:
        try:
            await proposer.propose(None, payload)
        except (Offline, OutcomeUnknown):
            await _wait_before_retry(proposer)
        else:
            return Session(proposer, id_)


async def _wait_before_retry(proposer: Proposer) -> None:
    """Wait until a retry is likely to reach a leader."""
    # Bound the wait: a lost cluster never comes online, and only the next attempt raises `ClusterLost`.
    with suppress(TimeoutError):
        async with asyncio.timeout(_ONLINE_TIMEOUT):
            await proposer.when().online()
    # This node may still consider a dead leader online. To avoid spinning, wait for the log to
    # change or for a short delay.
    with suppress(TimeoutError):
        async with asyncio.timeout(_RETRY_DELAY):
            await proposer.when().log().changed()
