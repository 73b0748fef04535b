"""Races between two writers of a store that declares ``conditional``.

Such a store applies a batch only if its state record is still the one that the writer expects.

Theory of operation
-------------------
Two instances of the store get different batches with the same previous state. At most one write may
succeed, and the store must then hold all of that batch and nothing of the other. That is true of every
interleaving, so no delay can fail a correct store.

A store that compares first and writes afterwards is wrong only for a moment, which chance may never
hit. So the first writer is held up when it reads an attribute of its batch, at each such read in turn,
while the second one writes. A correct store may make the second writer wait for the first, so the hold
ends after a multiple of the time that this store needs for a write.

A store may also take its batch apart before it compares. For that one, both writers are released at
the same moment, many times.
"""

import time
from collections.abc import Callable, Generator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count
from typing import Any, Final

from mosaik.errors import StorageLocked
from mosaik.storage.adapter.thread import StoreThread
from mosaik.storage.protocol import Batch, is_conditional, path_of
from mosaik.storage.registry import instance_for
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.worker.launcher import Launcher

#: The first writer is held at up to this many reads of its batch.
_MAX_HOLDS: Final = 12
#: A hold lasts at most this many seconds, plus this many times the duration of a write.
_HOLD_SECONDS: Final = 0.2
_HOLD_WRITES: Final = 10
_FREE_RACES: Final = 40
_REMEDY: Final = (
    "a conditional store compares batch.previous_state and applies the batch in one atomic step, "
    "and otherwise writes nothing and raises StorageLocked"
)


def declares_conditional(context: RuleContext) -> bool:
    """Return True if mosaik relies on the store's conditional writes to exclude a second writer.

    For a store with a path, mosaik relies on a file lock instead.
    """
    store = instance_for(context.backend.url(context.directory), context.directory)
    return store is not None and is_conditional(store) and store.durable and not path_of(store)


def race_writers(context: RuleContext) -> None:
    """Race two writers of one store, and raise `RuleViolation` if a write from an outdated state succeeds."""
    with _new_store(context, "race") as race:
        hold_seconds = _HOLD_SECONDS + _HOLD_WRITES * race.time_lone_write()
        race.write_stale_batches()
        if not race.has_rival:
            return
        for _ in range(_FREE_RACES):
            race.run()
    for read in range(_MAX_HOLDS):
        with _new_store(context, f"race-{read}") as race:
            # The first batch has no record to compare or to lock, so it takes another path.
            was_held = [race.run(read, hold_seconds) for _ in ("first batch", "later batch")]
        if not any(was_held):
            return


class _WatchedBatch(Batch[Any], frozen=True):
    """A batch that reports each read of its contents."""

    def __getattribute__(self, name: str) -> Any:
        if name in {"delete", "entries", "state", "previous_state"}:
            on_read: Callable[[], None] | None = vars(self).get("on_read", None)
            if on_read is not None:
                on_read()
        return super().__getattribute__(name)


class _Race:
    """Two instances of one store that race to write, and the contents that the store should have."""

    def __init__(self, writers: list[StoreThread]) -> None:
        self._writers = writers
        self._last_index = 0
        self._state: bytes | None = None
        self._entries: dict[int, bytes] = {}

    @property
    def has_rival(self) -> bool:
        return len(self._writers) > 1

    def time_lone_write(self) -> float:
        """Write a batch that must succeed, and return the seconds that it took."""
        batch = self._new_batch()
        began = time.monotonic()
        self._write(self._writers[0], batch, self._state)
        seconds = time.monotonic() - began
        self._require_one_of([batch], "after a write")
        return seconds

    def write_stale_batches(self) -> None:
        replaced = self._state
        self.time_lone_write()
        for previous, what in ((replaced, "an earlier record"), (None, "None")):
            for writer in self._writers:
                with suppress(StorageLocked):
                    self._write(writer, self._new_batch(), previous)
                    raise RuleViolation(
                        f"a store with a state record accepted a batch whose previous_state was "
                        f"{what}; {_REMEDY}"
                    )
                self._require_one_of([None], "after a refused write")

    def run(self, hold_at: int | None = None, hold_seconds: float = 0.0) -> bool:
        """Let both writers write a batch at once, and check that at most one of them succeeds.

        With `hold_at`, the first writer is paused for up to `hold_seconds` when it reads its batch for that
        time, counted from 0, and the second writer starts then. Return True if the second writer was started.
        """
        batches = [self._new_batch(), self._new_batch()]
        writes: dict[int, Future[None]] = {}
        reads = count()

        def start(side: int) -> None:
            writes[side] = pool.submit(self._write, self._writers[side], batches[side], self._state)

        def on_read() -> None:
            if next(reads) == hold_at:
                start(1)
                wait([writes[1]], hold_seconds)

        vars(batches[0])["on_read"] = on_read
        with ThreadPoolExecutor(2) as pool:
            start(0)
            if hold_at is None:
                start(1)
            wait([writes[0]])
        del vars(batches[0])["on_read"]
        self._judge([(batches[side], write.exception()) for side, write in writes.items()])
        return len(writes) > 1

    def _judge(self, outcomes: list[tuple[Batch, BaseException | None]]) -> None:
        accepted: list[Batch | None] = [batch for batch, error in outcomes if error is None]
        if len(accepted) > 1:
            raise RuleViolation(
                f"two writers raced from the same previous_state, and both succeeded; {_REMEDY}"
            )
        # A database may answer a conflict with an error of its own, which leaves the outcome unknown.
        unknown = [each for each, error in outcomes if not isinstance(error, StorageLocked | None)]
        if unknown:
            for writer in self._writers:
                writer.reopen()
        self._require_one_of(accepted or [None, *unknown], "after two writers raced")

    def _new_batch(self) -> Batch:
        """Return a batch that replaces the stored entry with one that no other batch has."""
        self._last_index += 1
        index = self._last_index
        data = b"batch %d" % index
        delete = [(each, each) for each in self._entries]
        return _WatchedBatch(delete=delete, entries=[(index, data)], state=data)

    @staticmethod
    def _write(writer: StoreThread, batch: Batch, previous: bytes | None) -> None:
        writer.expected_state = previous
        writer.write(batch)

    def _require_one_of(self, batches: list[Batch | None], when: str) -> None:
        """Require that the store has applied exactly one of these batches. None means no change."""
        allowed = [
            (self._state, self._entries) if each is None else (each.state, dict(each.entries))
            for each in batches
        ]
        reader = self._writers[0]
        found = reader.state() or None, reader.read(1, self._last_index)
        if found not in allowed:
            raise RuleViolation(
                f"{when}: expected the state and entries {' or '.join(map(str, allowed))}, "
                f"observed {found}; {_REMEDY}"
            )
        self._state, self._entries = found


@contextmanager
def _new_store(context: RuleContext, name: str) -> Generator[_Race]:
    directory = context.make_directory(name)
    place = context.backend.place(directory)
    launcher = Launcher()

    def connect() -> StoreThread:
        store = instance_for(place.url, directory)
        assert store is not None
        return stack.enter_context(closing(StoreThread(store, context.backend.redacted_template)))

    with ExitStack() as stack:
        stack.callback(launcher.stop)
        launcher.prepare(place)
        writers = [connect()]
        with suppress(StorageLocked):  # A store may take a lock as well.
            writers.append(connect())
        yield _Race(writers)
