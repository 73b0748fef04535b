"""The demo's data, and a client that keeps a window of commands in flight and records their outcomes."""

from __future__ import annotations

import asyncio
import hashlib
import sysconfig
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from mosaik.errors import ConfigError, MosaikError, Offline, OutcomeUnknown
from mosaik.groups import Group
from mosaik.machines import Map
from mosaik.primitives.position import Applied

#: Maximum seconds to wait before retrying a rejected command.
_RETRY_DELAY: Final = 0.1


#: Maximum characters per input line, and maximum number of lines.
_MAX_LINE: Final = 1024 * 1024
_MAX_LINES: Final = 1_000_000


class DemoRecord(NamedTuple):
    """The data of one command. No two commands have the same key."""

    key: str
    value: str


def library_records() -> list[DemoRecord]:
    """Return the path, size and SHA-256 of every file in the standard library. Blocks."""
    root = Path(sysconfig.get_path("stdlib"))
    records: list[DemoRecord] = []
    for path in sorted(root.rglob("*")):
        parts = path.relative_to(root).parts
        # Skip installed packages, and caches, which can change while they are read.
        if "site-packages" in parts or "__pycache__" in parts or not path.is_file():
            continue
        content = path.read_bytes()
        digest = hashlib.sha256(content).hexdigest()
        records.append(DemoRecord("/".join(parts), f"{len(content)} {digest}"))
    return records


def line_records(lines: Iterable[str]) -> list[DemoRecord]:
    """Return one record per line, keyed by line number."""
    records: list[DemoRecord] = []
    for number, line in enumerate(lines, 1):
        if len(line) > _MAX_LINE or number > _MAX_LINES:
            raise ConfigError(
                f"the input is too large at line {number}: the limit is {_MAX_LINES} "
                f"lines of {_MAX_LINE} characters"
            )
        # Bytes that are not UTF-8 arrive as lone surrogates, which cannot be encoded. Escape them.
        text = line.rstrip("\n").encode("utf-8", "backslashreplace").decode("utf-8")
        records.append(DemoRecord(f"{number}", text))
    if not records:
        raise ConfigError("the input has no lines; there is nothing to replicate")
    return records


def generations(records: Sequence[DemoRecord]) -> Iterator[list[DemoRecord]]:
    """Yield the records endlessly, each time with new keys."""
    generation = 0
    while True:
        generation += 1
        yield [DemoRecord(f"{generation}/{record.key}", record.value) for record in records]


class CommandLedger:
    """The outcome of every command.

    Attributes:
        sent: The value of every record that was sent, by key.
        acknowledged: The log index of every acknowledged command, by key.
        unknown: Keys of commands with an unknown outcome. They are never resent.
        resent: How many times a rejected command was resent.
        duplicates: Keys whose command found its value already present, so it was applied twice.
    """

    def __init__(self) -> None:
        self.sent: dict[str, str] = {}
        self.acknowledged: dict[str, int] = {}
        self.unknown: set[str] = set()
        self.resent = 0
        self.duplicates: list[str] = []


class LoadGenerator:
    """Sends generations of records until `finish` is called, then completes the current generation."""

    def __init__(
        self,
        group: Group[Any, Any, Any],
        generations: Iterator[list[DemoRecord]],
        *,
        window: int,
        on_acknowledged: Callable[[], None],
    ) -> None:
        self.ledger: Final = CommandLedger()
        self._group = group
        self._generations = generations
        self._window = window
        self._on_acknowledged = on_acknowledged
        self._queue: deque[DemoRecord] = deque(next(generations))
        self.in_flight = 0
        self._rejected = False
        self._finishing = False
        self._failure: BaseException | None = None
        self._completed = asyncio.Event()

    def finish(self) -> None:
        self._finishing = True

    async def run(self) -> None:
        """Send commands until the last generation is sent and no command is in flight.

        Raises:
            MosaikError: A command failed for a reason other than a lost leader, such as the group
                terminating.
        """
        while not (self._finishing and not self._queue and not self.in_flight):
            if self._rejected:
                await self._wait_for_leader()
            # A generation may be smaller than the window.
            while self.in_flight < self._window and self._refill():
                self._send(self._queue.popleft())
            if self.in_flight:
                self._completed.clear()
                await self._completed.wait()
            if self._failure is not None:
                raise self._failure

    def _refill(self) -> bool:
        if not self._queue and not self._finishing:
            self._queue.extend(next(self._generations))
        return bool(self._queue)

    async def _wait_for_leader(self) -> None:
        """Wait until the group is likely to accept commands again."""
        self._rejected = False
        await self._group.when().online()
        # This node can be online while it still follows a leader that has just died. So also wait
        # for the log to change, or for a short delay.
        with suppress(TimeoutError):
            async with asyncio.timeout(_RETRY_DELAY):
                await self._group.when().log().changed()

    def _send(self, record: DemoRecord) -> None:
        self.ledger.sent[record.key] = record.value
        self.in_flight += 1
        pending = self._group.execute(Map.Insert(record.key, record.value))
        pending.add_done_callback(lambda future: self._record_outcome(record, future))

    def _record_outcome(self, record: DemoRecord, future: asyncio.Future[Applied[Any]]) -> None:
        self.in_flight -= 1
        self._completed.set()
        error = future.exception()
        if error is None:
            applied = future.result()
            self.ledger.acknowledged[record.key] = int(applied)
            if applied.result is not None:
                self.ledger.duplicates.append(record.key)
            self._on_acknowledged()
        elif isinstance(error, Offline):
            # Callbacks run in the order of sending, so appending preserves that order.
            self._queue.append(record)
            self.ledger.resent += 1
            self._rejected = True
        elif isinstance(error, OutcomeUnknown):
            self.ledger.unknown.add(record.key)
        else:
            self._failure = error if isinstance(error, MosaikError) else MosaikError(repr(error))
