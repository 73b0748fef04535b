"""`Import` implements ``execute_each``: it submits a long series of commands, a batch at a time.

Theory of operation
-------------------
Each item of the series is an *input row*, which has nothing to do with the rows of a `Machine`'s state. It is
sent as a command in the handle's session, which keeps the order and applies it once, also through a failover.
Input rows are sent in batches, called *rounds*. A round is read only when the previous one has all its
outcomes. So at most one round is in memory, delays another caller, or has an unknown outcome.

**Packs.** For a `Machine`, a round is first sent as one command, a `Pack`. Its result is how many of the
first input rows have succeeded; see `mosaik.machines.machine.evaluation.packs`. Only then are the other rows
sent one by one, so they cannot overtake the pack, and each gets its own error. A pack whose outcome is
unknown is never followed by its rows. After each pack that applies less than half of its rows, twice as many
rounds go unpacked, so rows that do not suit a pack cost little more than without one.

**The size of a round** starts at one input row, and adapts to the time that the last round took. The latency
that even a single row has is allowed in addition, because otherwise a distant leader would get the rows one
by one.

**Stopping.** An input row that cannot be read or encoded ends its round early, so exactly the rows before it
are applied. A rejection is known only when the rest of its round is in the log, and that rest is applied.

**The report** is a function of the current `_Round` alone. Its input rows are in doubt from before they are
sent until their outcomes are stored, and one assignment starts the next round. The report is therefore true
wherever a `KeyboardInterrupt` strikes. Only `send` needs the event loop: a blocking handle runs all else,
including the application's iterator and callbacks, on the caller's thread.
"""

import asyncio
from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Callable,
    Collection,
    Generator,
    Iterable,
    Iterator,
    Sequence,
)
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final, NamedTuple, cast

from mosaik._util.validation import Seconds, seconds
from mosaik.errors import (
    ERROR_RESULTS,
    CodecError,
    ConfigError,
    GroupMismatch,
    ImportStopped,
    InvalidTicket,
    MosaikError,
    Offline,
    OutcomeUnknown,
    PermissionDenied,
    Rejected,
    VersionNotInForce,
    WrongKey,
)
from mosaik.primitives.pack import Pack

#: The default seconds for which an input row is retried. An import should outlast several elections.
ROW_TIMEOUT: Final = 60.0
#: A round takes no further input row once it has this many of them, or this many bytes.
MAX_ROUND_ROWS: Final = 512
_MAX_ROUND_BYTES: Final = 512 << 10
#: A round is packed if it has at least this many input rows, and at most this many bytes.
_MIN_PACK_ROWS: Final = 8
_MAX_PACK_BYTES: Final = 2 * _MAX_ROUND_BYTES
#: The most rounds that go unpacked after a pack that has not paid off.
_MAX_PACK_PAUSE: Final = 32
#: The seconds of work that a round should give the group.
_ROUND_TIME: Final = 0.05
#: Seconds of reading after which other tasks get the event loop.
_READ_TIME: Final = 0.005
#: Seconds for which an interrupted import waits for the outcomes of its round.
_GRACE: Final = 3.0
#: The errors that refuse a command for what it is. The input rows of such a pack are judged one by one.
_REFUSALS: Final = (*ERROR_RESULTS, CodecError, VersionNotInForce)
#: After any other error, a command may have taken effect.
_WITHOUT_EFFECT: Final = (*_REFUSALS, GroupMismatch, InvalidTicket, Offline, WrongKey)
#: The most ranges of input rows that a message lists.
_MAX_RANGES: Final = 20


@dataclass
class _Round:
    """One batch of an import: its commands with their encoded forms, and what became of each.

    ``start`` is the number of commands before this batch. ``outcomes`` has an error or None for each command
    that may have been sent. ``error`` is why the next command after those could not be read or sent.
    """

    start: int
    rows: list[tuple[Any, bytes]] = field(default_factory=list[tuple[Any, bytes]])
    size: int = 0
    outcomes: Sequence[BaseException | None] = ()
    error: Exception | None = None

    def errors(self) -> dict[int, BaseException]:
        numbered = enumerate(self.outcomes, self.start + 1)
        return {number: error for number, error in numbered if error is not None}


class ImportTarget(NamedTuple):
    """The operations that `Import` needs from a `Group` or a `Client`.

    ``submit`` takes a command, its encoding from ``encode``, a timeout, and the imported commands that it
    stands for. ``can_pack`` tells whether that command may be a `Pack`, which bundles several commands into
    one.
    """

    encode: Callable[[Any], bytes]
    submit: Callable[[Any, bytes, float, Sequence[Any]], asyncio.Future[Any]]
    can_pack: bool


class Import:
    """The state of one call of ``execute_each``, which submits a series of commands in rounds."""

    def __init__(
        self,
        target: ImportTarget,
        skip: int,
        timeout: Seconds,
        on_progress: Callable[[int], object] | None,
        on_rejected: Callable[[int, Rejected], object] | None,
    ) -> None:
        if type(skip) is not int or skip < 0:
            raise ConfigError(f"skip must be a number of rows, 0 or more, not {skip!r:.80}")
        self._encode, self._submit, self._can_pack = target
        self._timeout = seconds("timeout", timeout)
        self._on_progress = on_progress
        self._on_rejected = on_rejected
        self._to_skip = skip
        self._round = _Round(skip)
        self._round_rows = 1
        #: The seconds of the fastest round since the last one of a single input row.
        self._latency = inf
        #: The rounds that are still to go unpacked, and how many did after the last pack.
        self._unpacked_rounds = self._pack_pause = 0
        self._has_ended = False
        self._applied = 0

    async def run(self, commands: Iterable[Any] | AsyncIterable[Any]) -> int:
        """Execute all commands, and return how many took effect."""
        rows = aiter(commands) if isinstance(commands, AsyncIterable) else _as_async(iter(commands))
        clock = asyncio.get_running_loop().time
        with self._reporting():
            while not self._has_ended:
                with self._reading():
                    pause_at = clock() + _READ_TIME
                    while self._add(await anext(rows)):
                        if clock() >= pause_at:
                            await asyncio.sleep(0)
                            pause_at = clock() + _READ_TIME
                await self.send()
                self._finish_round()
        return self._total()

    def run_blocking(self, commands: Iterable[Any], send: Callable[[], None]) -> int:
        """Execute all commands as `run` does, from a thread other than the event loop's.

        The argument ``send`` must run the method `send` on the event loop, and wait for it.
        """
        rows = iter(commands)
        with self._reporting():
            while not self._has_ended:
                with self._reading():
                    while self._add(next(rows)):
                        pass
                send()
                self._finish_round()
        return self._total()

    @contextmanager
    def _reading(self) -> Generator[None]:
        """Wrap the code that reads the next batch of commands, and catch the iterable's end or error.

        Afterwards each command of the batch has the outcome "unknown", so that the report is true even if the
        import is interrupted while it sends them.
        """
        try:
            yield
        except StopIteration, StopAsyncIteration:
            self._has_ended = True
        except Exception as error:
            if self._to_skip:
                raise
            self._round.error = error
        self._round.outcomes = [_unanswered()] * len(self._round.rows)

    def _add(self, command: Any) -> bool:
        """Add a command to the current batch, unless it is to be skipped. Return True if another one fits."""
        if self._to_skip:
            self._to_skip -= 1
            return True
        current = self._round
        payload = self._encode(command)
        current.rows.append((command, payload))
        current.size += len(payload)
        return len(current.rows) < self._round_rows and current.size < _MAX_ROUND_BYTES

    async def send(self) -> None:
        """Submit the commands of the current batch, and store their outcomes."""
        current = self._round
        clock = asyncio.get_running_loop().time
        started = clock()
        done = await self._send_pack(current) if self._should_pack(current) else 0
        if done is not None:
            await self._send_rows(current, done)
        self._resize(len(current.outcomes), clock() - started)

    def _should_pack(self, current: _Round) -> bool:
        if self._unpacked_rounds:
            self._unpacked_rounds -= 1
            return False
        is_suitable = len(current.rows) >= _MIN_PACK_ROWS and current.size <= _MAX_PACK_BYTES
        return self._can_pack and is_suitable

    async def _send_pack(self, current: _Round) -> int | None:
        """Submit a batch of the import as one `Pack` command, and return how many commands it has applied.

        A pack may apply only the first commands of the batch, and the caller then sends the rest separately.
        Return None if there is no such rest, because the whole batch was applied or an error stops the
        import.
        """
        commands, payloads = zip(*current.rows, strict=True)
        pack = Pack([*payloads])
        try:
            future = self._submit(pack, self._encode(pack), self._timeout, commands)
        except MosaikError:  # Its input rows together may have too many values, for example.
            return 0
        try:
            await _wait_for([future])
        finally:
            done, current.outcomes = _outcomes_of_pack(future, commands)
        has_paid_off = 2 * (done or 0) >= len(commands)
        self._pack_pause = 0 if has_paid_off else min(2 * self._pack_pause or 1, _MAX_PACK_PAUSE)
        self._unpacked_rounds = self._pack_pause
        return None if done == len(commands) else done

    async def _send_rows(self, current: _Round, done: int) -> None:
        """Submit the commands of a batch separately, except for the first ``done``, which were applied."""
        applied: list[BaseException | None] = [None] * done
        current.outcomes = applied + [_unanswered()] * (len(current.rows) - done)
        futures: list[asyncio.Future[Any]] = []
        try:
            for command, payload in current.rows[done:]:
                futures.append(self._submit(command, payload, self._timeout, (command,)))
        except MosaikError as error:
            current.error = error
        try:
            await _wait_for(futures)
        finally:
            current.outcomes = [*applied, *map(_error_of, futures)]

    def _resize(self, count: int, elapsed: float) -> None:
        self._latency = elapsed if count == 1 else min(self._latency, elapsed)
        allowed = _ROUND_TIME + 2 * self._latency
        factor = 2 if 2 * elapsed <= allowed else max(allowed / elapsed, 0.5)
        self._round_rows = min(max(round(count * factor), 1), MAX_ROUND_ROWS)

    def _finish_round(self) -> None:
        """Report the current batch's outcomes and start a new batch, or raise what stops the import."""
        # An error's traceback has this frame, so a variable that leads back to it would keep the input.
        if self._stopping_error() is not None:
            raise cast("BaseException", self._stopping_error())
        current = self._round
        rejections = cast("dict[int, Rejected]", current.errors())
        if self._on_rejected:
            for rejection in rejections.items():
                self._on_rejected(*rejection)
        self._round = _Round(current.start + len(current.rows))
        self._applied += len(current.rows) - len(rejections)
        if self._on_progress and current.rows:
            self._on_progress(len(current.rows))

    def _stopping_error(self) -> BaseException | None:
        for error in self._round.errors().values():
            if not self._on_rejected or not isinstance(error, Rejected):
                return error
            if isinstance(error, PermissionDenied):  # It would refuse all further commands too.
                return error
        return self._round.error

    def _total(self) -> int:
        if self._to_skip:
            skip = self._round.start
            raise ConfigError(
                f"cannot skip {skip} rows, because there are only {skip - self._to_skip}; pass the "
                "same rows as before, from their start"
            )
        return self._applied

    @contextmanager
    def _reporting(self) -> Generator[None]:
        try:
            yield
        except Exception as error:
            raise self._report(f"{type(error).__name__}: {error}") from error
        except BaseException as interruption:  # It must keep its class.
            interruption.__cause__ = self._report("it was interrupted")
            raise
        finally:
            self._round = _Round(self._round.start)  # Its errors' tracebacks lead back to it.

    def _report(self, reason: str) -> ImportStopped:
        current = self._round
        errors = current.errors()
        sent = range(current.start + 1, current.start + len(current.outcomes) + 1)
        skip = max((number for number in sent if number not in errors), default=current.start)
        failed: dict[int, Exception] = {}
        in_doubt: list[int] = []
        for number, error in errors.items():
            if not isinstance(error, _WITHOUT_EFFECT):
                in_doubt.append(number)
            elif number < skip or not isinstance(error, Offline):
                failed[number] = error
        if current.error is not None:
            failed[sent.stop] = current.error
        where = f" at row {min(failed)}" if failed else ""
        outcome = describe_outcome(skip, failed, in_doubt, "skip=")
        message = f"the import stopped{where} ({reason}). {outcome}"
        return ImportStopped(message, skip=skip, failed=failed, in_doubt=in_doubt)


def describe_outcome(
    skip: int, failed: Collection[int], in_doubt: Sequence[int], option: str
) -> str:
    """Return a text that says which input rows of a stopped import were applied, and how to continue.

    ``skip``, ``failed`` and ``in_doubt`` are the attributes of `ImportStopped`. ``option`` is the text that
    precedes the number of input rows to skip.
    """
    left_out = [number for number in failed if number < skip]
    exceptions = sorted([*left_out, *(number for number in in_doubt if number < skip)])
    done = f"Done: {_name_range(1, skip) if skip else 'no row'}"
    sentences = [f"{done}, except {_name_rows(exceptions)}" if exceptions else done]
    sentences.append(f"In doubt: {_name_rows(in_doubt) or 'no row'}")
    sentences.append("No other row was applied")
    if in_doubt:
        sentences.append(
            "Once the group answers, look up the rows in doubt, and skip up to the last one that it "
            f"has. If it has none, or repeating them does no harm, continue with {option}{skip}"
        )
    elif skip + 1 in failed:
        sentences.append(
            f"Continue with {option}{skip} to try row {skip + 1} again, or with {option}{skip + 1} "
            "to leave it out"
        )
    else:
        sentences.append(f"Continue with {option}{skip}")
    if left_out:
        sentences.append(f"That does not repeat {_name_rows(left_out)}")
    return ". ".join(sentences)


def _name_rows(numbers: Sequence[int]) -> str:
    members = set(numbers)
    firsts = [number for number in numbers if number - 1 not in members]
    lasts = [number for number in numbers if number + 1 not in members]
    named = ", ".join(map(_name_range, firsts[:_MAX_RANGES], lasts, strict=False))
    return named if len(firsts) <= _MAX_RANGES else f"{named} and others, {len(numbers)} in all"


def _name_range(first: int, last: int) -> str:
    return f"row {first}" if first == last else f"rows {first} to {last}"


async def _wait_for(futures: Sequence[asyncio.Future[Any]]) -> None:
    """Wait for the futures of submitted commands, and never cancel them.

    If the caller is cancelled, wait up to `_GRACE` seconds more, so that their outcomes can be reported.
    """
    answered = asyncio.gather(*futures, return_exceptions=True)
    try:
        await asyncio.wait([answered])
    except asyncio.CancelledError:
        await asyncio.wait([answered], timeout=_GRACE)
        raise


def _error_of(future: asyncio.Future[Any]) -> BaseException | None:
    return future.exception() if future.done() else _unanswered()


def _outcomes_of_pack(
    future: asyncio.Future[Any], commands: Sequence[Any]
) -> tuple[int | None, list[BaseException | None]]:
    """Return how many of the commands that were sent as one `Pack` were applied, and the outcome of each.

    The number is None if an error stops the import. An outcome is an error, or None for an applied command.
    """
    error = _error_of(future)
    if error is None or isinstance(error, _REFUSALS):
        done: int = future.result().result if error is None else 0
        unsent = Offline("not applied: the import stopped before it sent the row")
        return done, [None if at < done else unsent for at in range(len(commands))]
    if isinstance(error, Offline | OutcomeUnknown):
        error.commands = [*commands]
    return None, [error] * len(commands)


def _unanswered() -> OutcomeUnknown:
    return OutcomeUnknown("outcome unknown: the group has not answered")


async def _as_async(rows: Iterator[Any]) -> AsyncIterator[Any]:
    for row in rows:
        yield row
