"""A client's side of a session: commands that are applied once, however often they have to be given."""

from __future__ import annotations

import asyncio
import os
from collections import OrderedDict
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Generic, Self, TypeVar

from mosaik.errors import (
    ConfigError,
    GroupError,
    Offline,
    OutcomeUnknown,
    SequenceConflict,
    SessionExpired,
    SessionFull,
)
from mosaik.groups.runtime.session_table import MAX_ANSWERS, Answer, Expired, Past, Taken
from mosaik.primitives.position import MAX_COUNT, Applied
from mosaik.primitives.session_header import SessionHeader, SessionOp, wrap

if TYPE_CHECKING:
    from mosaik.groups.group import Group

__all__ = ["Session"]

C = TypeVar("C")
Q = TypeVar("Q")
R = TypeVar("R")

#: Commands of one session that may be under way. Half of what replicas remember, so that stragglers fit.
_MAX_UNDER_WAY: Final = MAX_ANSWERS // 2
#: Bytes of the random number by which a session leaps over numbers that other processes may have used.
_LEAP: Final = 5
#: How long a client waits, at most, before it tries again after nobody took its command. Seconds.
_RETRY: Final = 0.1
#: How long it waits for a leader before it asks again whether there can be one. Seconds.
_PATIENCE: Final = 2.0


class Session(Generic[C, Q, R]):
    """Commands that are applied once (thesis §6.3). `Group.session` opens one.

    Where `Group.execute` raises `OutcomeUnknown`, a session gives the command again under the same number,
    until it knows. Commands that are given before the first was answered may be applied in any order: await
    one before the next where it matters.

    Attributes:
        id: names it: a number that was drawn when it was opened.
    """

    def __init__(self, group: Group[C, Q, R], id: int, *, next: int = 1) -> None:
        self._group = group
        self.id: Final = id
        self._next = next
        #: Numbers that were reserved and not given yet. Of all dicts this one finds its first key at once.
        self._reserved: OrderedDict[int, None] = OrderedDict()
        #: The highest number that was given here.
        self._highest = 0
        #: Given numbers without an answer: replicas keep what they answer to these, and to those after them.
        self._open: set[int] = set()
        #: Those of them that somebody waits for. The others were given up, and may be asked for later.
        self._under_way: set[int] = set()
        self._room = asyncio.Semaphore(_MAX_UNDER_WAY)
        #: Whether a command was given here under a new number. Before that, whoever went on with the session
        #: may ask for any answer that is still kept, in any order.
        self._began = False
        self._closed = False

    @property
    def next(self) -> int:
        """The lowest number that is free. Whoever keeps it, with `id`, can go on after a restart.

        It leaps there: new commands then have numbers that no process before can have used.
        """
        return self._next

    def reserve(self) -> int:
        """Takes a number for one command, which is then given by ``execute(command, number=number)``.

        Whoever may die in between keeps it, with `id`, before he gives the command: the next process gives it
        again under the same number.

        Give them in about this order: no command can be given that is 1,024 numbers ahead of the lowest one
        that was reserved and has not been given yet (`SessionFull`).
        """
        number, self._next = self._next, self._next + 1
        self._reserved[number] = None
        return number

    async def execute(
        self, command: C, *, number: int | None = None, timeout: float | None = None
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
        if number is not None and not 0 < number < MAX_COUNT:
            raise ConfigError(f"a command's number is from 1 to {MAX_COUNT - 1}, and not {number}")
        payload = self._group.encoded(command)
        until = None if timeout is None else asyncio.get_running_loop().time() + timeout
        try:
            async with asyncio.timeout_at(until):
                await self._room.acquire()
        except TimeoutError as error:
            # One with a number may have been given before, by a process that is gone.
            kind = Offline if number is None else OutcomeUnknown
            raise kind(
                f"{_MAX_UNDER_WAY} commands of session {self.id} have had no answer for {timeout} s, so this "
                "one was not given",
                [command],
            ) from error
        try:
            if number is not None:
                self._require_near(number)
                self._next = max(self._next, number + 1)
                return await self._numbered(command, payload, number, until)
            while True:
                self._require_near(self._next)
                try:
                    return await self._numbered(command, payload, self.reserve(), until, new=True)
                except SequenceConflict:
                    continue  # another process has gone on with the session
        finally:
            self._room.release()

    def _require_near(self, number: int) -> None:
        first = next(iter(self._reserved), number)
        if number - first >= MAX_ANSWERS:
            raise SessionFull(
                f"command {number} of session {self.id} was not given: number {first} was reserved before, "
                f"has not been given yet, and replicas keep no more than {MAX_ANSWERS} answers. Give that "
                "one first, or go on in a new session"
            )

    async def _numbered(
        self, command: C, payload: bytes, number: int, until: float | None, *, new: bool = False
    ) -> Applied[R]:
        if number in self._reserved:
            del self._reserved[number]
            self._began = True
        self._highest = max(self._highest, number)
        self._under_way.add(number)
        try:
            async with asyncio.timeout_at(until):
                applied = await self._until_known(command, payload, number, new)
        except TimeoutError as error:
            raise OutcomeUnknown(
                f"command {number} of session {self.id} has no answer in the given time; give it again "
                "under its number to learn what became of it",
                [command],
            ) from error
        finally:
            self._under_way.discard(number)
        self._open.discard(number)
        return applied

    def _floor(self, number: int) -> int:
        """The lowest number whose answer replicas have to keep, when this one is given.

        They keep `MAX_ANSWERS`. A number that was given up is let go when so many were given after it: its
        caller was told that the outcome is unknown.
        """
        self._open.add(number)
        if not self._began:
            return 0
        oldest = min(number, self._highest + 1 - MAX_ANSWERS)
        floor = min(self._open)
        if floor < oldest:
            for floor in sorted(self._open):
                if floor >= oldest or floor in self._under_way:
                    break
                self._open.discard(floor)
        return min(floor, next(iter(self._reserved), floor))

    async def _until_known(self, command: C, payload: bytes, number: int, new: bool) -> Applied[R]:
        """Gives a command until it is answered; ``new`` says that it was never given under its number."""
        while True:
            header = SessionHeader(SessionOp.COMMAND, self.id, number, self._floor(number))
            try:
                applied = await self._group.give(command, wrap(header, payload))
            except (Offline, OutcomeUnknown) as error:
                new = new and isinstance(error, Offline)  # which is certainly not done
                await _leader_back(self._group)
                continue
            answer = applied.result
            if isinstance(answer, Answer):
                return Applied(answer.at, answer.result)
            self._open.discard(number)
            if isinstance(answer, Past):
                if self._next <= answer.floor:
                    self._next = beyond(answer.floor)
                    self._reserved.clear()  # all of them are past
                if new:
                    raise SequenceConflict(
                        f"session {self.id} has gone past the number of a new command"
                    )
                raise OutcomeUnknown(
                    f"session {self.id} has gone past command {number}, and its answer is not kept any more; "
                    "after a restart, give what had no answer before anything new",
                    [command],
                )
            if isinstance(answer, Taken):
                raise SequenceConflict(
                    f"command {number} of session {self.id} was another one; this one was not applied"
                )
            assert isinstance(answer, Expired), answer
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
                await self._group.give(None, wrap(header))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()


def beyond(number: int) -> int:
    """A number for new commands of a session in which others may have used this one, and some after it.

    Who goes on with a session cannot know how many commands were given in it since its number was noted
    down. Under a number of theirs, a new command that equals the old one would get the old one's answer.
    """
    return number + 1 + int.from_bytes(os.urandom(_LEAP))


async def open_session(group: Group[C, Q, R]) -> Session[C, Q, R]:
    """Opens one through the log."""
    # Enough that no two are ever equal; a positive number, for whoever keeps it in a database.
    id_ = int.from_bytes(os.urandom(8)) >> 1
    payload = wrap(SessionHeader(SessionOp.OPEN, id_))
    while True:
        try:
            await group.give(None, payload)
        except (Offline, OutcomeUnknown):
            await _leader_back(group)
        else:
            return Session(group, id_)


async def _leader_back(group: Group[Any, Any, Any]) -> None:
    """Waits until a command is likely to be taken again."""
    # Not for ever: a group that has lost its history is never online again, and says so to whoever gives one.
    with suppress(TimeoutError):
        async with asyncio.timeout(_PATIENCE):
            await group.when().online()
    # Online is what this node believes; a leader that has just died may still be believed in. So the next
    # attempt comes with news of the log, or after a moment.
    with suppress(TimeoutError):
        async with asyncio.timeout(_RETRY):
            await group.when().log().changed()
