"""The demo's data, and a client that keeps a window of commands in flight and records their outcomes."""

import asyncio
import hashlib
import sysconfig
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import Any, Final, NamedTuple

from mosaik._util.loops import run_together
from mosaik.errors import Offline, OutcomeUnknown
from mosaik.groups import Group
from mosaik.machines import Map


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


def generations(records: Sequence[DemoRecord]) -> Iterator[list[DemoRecord]]:
    """Yield the records endlessly, each time with new keys."""
    for generation in count(1):
        yield [DemoRecord(f"{generation}/{record.key}", record.value) for record in records]


class CommandLedger:
    """The outcome of every command, by its key."""

    def __init__(self) -> None:
        self.sent: dict[str, str] = {}  # the value
        self.acknowledged: dict[str, int] = {}  # the log index
        self.unknown: set[str] = set()  # never resent
        self.resent = 0  # how many times a rejected command was resent
        self.duplicates: list[str] = []  # found their value already present, so were applied twice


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
        self._finishing = False

    def finish(self) -> None:
        self._finishing = True

    async def run(self) -> None:
        """Send until the last generation is done. Raise any error that a lost leader does not explain."""
        senders = [self._keep_sending() for _ in range(self._window)]
        await run_together(senders, until=asyncio.FIRST_EXCEPTION)

    async def _keep_sending(self) -> None:
        while self._refill():
            await self._send(self._queue.popleft())

    def _refill(self) -> bool:
        if not self._queue and not self._finishing:
            self._queue.extend(next(self._generations))
        return bool(self._queue)

    async def _send(self, record: DemoRecord) -> None:
        self.ledger.sent[record.key] = record.value
        self.in_flight += 1
        try:
            applied = await self._group.execute(Map.Insert(record.key, record.value))
        except Offline:
            self._queue.append(record)
            self.ledger.resent += 1
        except OutcomeUnknown:
            self.ledger.unknown.add(record.key)
        else:
            self.ledger.acknowledged[record.key] = int(applied)
            if applied.result is not None:
                self.ledger.duplicates.append(record.key)
            self._on_acknowledged()
        finally:
            self.in_flight -= 1
