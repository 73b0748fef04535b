"""A client's side of a session: commands that are applied once, however often they have to be given."""

from __future__ import annotations

import asyncio
import os
from collections import OrderedDict
from collections.abc import Awaitable
from contextlib import suppress
from types import TracebackType
from typing import Any, Final, Generic, Protocol, Self, TypeVar

from mosaik.errors import (
    ConfigError,
    GroupError,
    Offline,
    OutcomeUnknown,
    SequenceConflict,
    SessionExpired,
    SessionFull,
)
from mosaik.groups.runtime.session_table import (
    MAX_RESULTS,
    CachedResult,
    ResultDiscarded,
    SequenceReused,
    UnknownSession,
)
from mosaik.groups.when import When
from mosaik.primitives.position import MAX_COUNT, Applied
from mosaik.primitives.session_header import SessionHeader, SessionOp, wrap

__all__ = ["Proposer", "Session", "open_session", "skip_ahead"]

C = TypeVar("C")
Q = TypeVar("Q")
R = TypeVar("R")

#: Commands of one session that may be under way. Half of what replicas remember, so that stragglers fit.
_MAX_CONCURRENT: Final = MAX_RESULTS // 2
#: Bytes of the random number by which a session leaps over numbers that other processes may have used.
_SKIP_BYTES: Final = 5
#: How long a client waits, at most, before it tries again after nobody took its command. Seconds.
_RETRY_DELAY: Final = 0.1
#: How long it waits for a leader before it asks again whether there can be one. Seconds.
_ONLINE_TIMEOUT: Final = 2.0


class Proposer(Protocol):
    """The operations that a `Session` needs from the group that it writes to."""

    def encode(self, command: Any, /) -> bytes:
        """Validate a command and return its canonical encoding, which is equal in every process."""
        ...

    def propose(self, command: Any, payload: bytes, /) -> Awaitable[Applied[Any]]:
        """Replicate a payload, with the outcomes of `Group.execute`. Errors carry ``command``."""
        ...

    def when(self) -> When:
        """Return the group's awaitable conditions."""
        ...


class Session(Generic[C, Q, R]):
    """Commands that are applied once (thesis §6.3). `Group.session` opens one.

    Where `Group.execute` raises `OutcomeUnknown`, a session gives the command again under the same number,
    until it knows. Commands that are given before the first was answered may be applied in any order: await
    one before the next where it matters.

    Attributes:
        id: names it: a number that was drawn when it was opened.
    """

    def __init__(self, proposer: Proposer, id: int, *, next_sequence: int = 1) -> None:
        self._proposer = proposer
        self.id: Final = id
        self._next_sequence = next_sequence
        #: Numbers that were reserved and not given yet. Of all dicts this one finds its first key at once.
        self._reserved: OrderedDict[int, None] = OrderedDict()
        #: The highest number that was given here.
        self._highest = 0
        #: Given numbers without an answer: replicas keep what they answer to these, and to those after them.
        self._unanswered: set[int] = set()
        #: Those of them that somebody waits for. The others were given up, and may be asked for later.
        self._awaited: set[int] = set()
        self._slots = asyncio.Semaphore(_MAX_CONCURRENT)
        #: Whether a command was given here under a new number. Before that, whoever went on with the session
        #: may ask for any answer that is still kept, in any order.
        self._has_submitted = False
        self._closed = False

    @property
    def next_sequence(self) -> int:
        """The lowest number that is free. Whoever keeps it, with `id`, can go on after a restart.

        It leaps there: new commands then have numbers that no process before can have used.
        """
        return self._next_sequence

    def reserve(self) -> int:
        """Takes a number for one command, which is then given by ``execute(command, sequence=sequence)``.

        Whoever may die in between keeps it, with `id`, before he gives the command: the next process gives it
        again under the same number.

        Give them in about this order: no command can be given that is 1,024 numbers ahead of the lowest one
        that was reserved and has not been given yet (`SessionFull`).
        """
        sequence, self._next_sequence = self._next_sequence, self._next_sequence + 1
        self._reserved[sequence] = None
        return sequence

    async def execute(
        self, command: C, *, sequence: int | None = None, timeout: float | None = None
    ) -> Applied[R]:
        """Replicates a command, and gives it again until it is applied.

        Args:
            number: one that was reserved for it, here or by a process that is gone; the next free one when
                not given.
            timeout: give up after so many seconds; without, it takes as long as it takes.

        Returns:
            Where the command was applied, the first time, and what the machine answered.

        Raises:
            SessionExpired: replicas have forgotten the session.
            SessionFull: certainly not done; a number that was reserved long before has to be given first.
            Offline: the time passed before there was room among the commands under way: certainly not done.
            SequenceConflict: another command was given under this number before; this one was not applied.
            OutcomeUnknown: the time passed, and the command may be given again under its number; or it has
                a number that the session had an answer for.
            CodecError: the command is not one that the machine knows, or it is too long.
            ConfigError: no session has such a number.
            ClusterLost: this node takes no more commands. GroupTerminated: the group ended on it.
        """
        if self._closed:
            raise SessionExpired(f"session {self.id} was closed")
        if sequence is not None and not 0 < sequence < MAX_COUNT:
            raise ConfigError(
                f"a command's number is from 1 to {MAX_COUNT - 1}, and not {sequence}"
            )
        payload = self._proposer.encode(command)
        deadline = None if timeout is None else asyncio.get_running_loop().time() + timeout
        try:
            async with asyncio.timeout_at(deadline):
                await self._slots.acquire()
        except TimeoutError as error:
            # One with a number may have been given before, by a process that is gone.
            error_type = Offline if sequence is None else OutcomeUnknown
            raise error_type(
                f"{_MAX_CONCURRENT} commands of session {self.id} have had no answer for {timeout} s, so this "
                "one was not given",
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
                    continue  # another process has gone on with the session
        finally:
            self._slots.release()

    def _require_within_window(self, sequence: int) -> None:
        first = next(iter(self._reserved), sequence)
        if sequence - first >= MAX_RESULTS:
            raise SessionFull(
                f"command {sequence} of session {self.id} was not given: number {first} was reserved before, "
                f"has not been given yet, and replicas keep no more than {MAX_RESULTS} answers. Give that "
                "one first, or go on in a new session"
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
                f"command {sequence} of session {self.id} has no answer in the given time; give it again "
                "under its number to learn what became of it",
                [command],
            ) from error
        finally:
            self._awaited.discard(sequence)
        self._unanswered.discard(sequence)
        return applied

    def _first_unanswered(self, sequence: int) -> int:
        """The lowest number whose answer replicas have to keep, when this one is given.

        They keep `MAX_RESULTS`. A number that was given up is let go when so many were given after it: its
        caller was told that the outcome is unknown.
        """
        self._unanswered.add(sequence)
        if not self._has_submitted:
            return 0
        oldest = min(sequence, self._highest + 1 - MAX_RESULTS)
        first_unanswered = min(self._unanswered)
        if first_unanswered < oldest:
            for first_unanswered in sorted(self._unanswered):
                if first_unanswered >= oldest or first_unanswered in self._awaited:
                    break
                self._unanswered.discard(first_unanswered)
        return min(first_unanswered, next(iter(self._reserved), first_unanswered))

    async def _retry_until_known(
        self, command: C, payload: bytes, sequence: int, is_new: bool
    ) -> Applied[R]:
        """Gives a command until it is answered; ``is_new`` says that it was never given under its number."""
        while True:
            header = SessionHeader(
                SessionOp.COMMAND, self.id, sequence, self._first_unanswered(sequence)
            )
            try:
                applied = await self._proposer.propose(command, wrap(header, payload))
            except (Offline, OutcomeUnknown) as error:
                is_new = is_new and isinstance(error, Offline)  # which is certainly not done
                await _wait_before_retry(self._proposer)
                continue
            outcome = applied.result
            if isinstance(outcome, CachedResult):
                return Applied(outcome.applied_at, outcome.result)
            self._unanswered.discard(sequence)
            if isinstance(outcome, ResultDiscarded):
                if self._next_sequence <= outcome.first_unanswered:
                    self._next_sequence = skip_ahead(outcome.first_unanswered)
                    self._reserved.clear()  # all of them are past
                if is_new:
                    raise SequenceConflict(
                        f"session {self.id} has gone past the number of a new command"
                    )
                raise OutcomeUnknown(
                    f"session {self.id} has gone past command {sequence}, and its answer is not kept any more; "
                    "after a restart, give what had no answer before anything new",
                    [command],
                )
            if isinstance(outcome, SequenceReused):
                raise SequenceConflict(
                    f"command {sequence} of session {self.id} was another one; this one was not applied"
                )
            assert isinstance(outcome, UnknownSession), outcome
            raise SessionExpired(
                f"the replicas have forgotten session {self.id}: it was closed, was not used for a day of "
                "the log's time, or there were too many. What its last commands came to is not known: "
                "look before you repeat them in a new session"
            )

    async def close(self) -> None:
        """Lets the replicas forget the session. One that is not closed is forgotten in time."""
        if not self._closed:
            self._closed = True
            header = SessionHeader(SessionOp.CLOSE, self.id)
            with suppress(
                GroupError
            ):  # whatever kept it from them: they forget the session in time
                await self._proposer.propose(None, wrap(header))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        error_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()


def skip_ahead(sequence: int) -> int:
    """A number for new commands of a session in which others may have used this one, and some after it.

    Who goes on with a session cannot know how many commands were given in it since its number was noted
    down. Under a number of theirs, a new command that equals the old one would get the old one's answer.
    """
    return sequence + 1 + int.from_bytes(os.urandom(_SKIP_BYTES))


async def open_session(proposer: Proposer) -> Session[Any, Any, Any]:
    """Opens one through the log."""
    # Enough that no two are ever equal; a positive number, for whoever keeps it in a database.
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
    """Waits until a command is likely to be taken again."""
    # Not for ever: a group that has lost its history is never online again, and says so to whoever gives one.
    with suppress(TimeoutError):
        async with asyncio.timeout(_ONLINE_TIMEOUT):
            await proposer.when().online()
    # Online is what this node believes; a leader that has just died may still be believed in. So the next
    # attempt comes with news of the log, or after a moment.
    with suppress(TimeoutError):
        async with asyncio.timeout(_RETRY_DELAY):
            await proposer.when().log().changed()
