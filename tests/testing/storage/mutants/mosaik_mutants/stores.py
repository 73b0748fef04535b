"""Stores with one bug each in the layer above the engine."""

import os
import struct
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from mosaik.errors import CorruptEntry, InvalidBatch
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import (
    Capability,
    EnginePlugin,
    GroupLog,
    LogIdentity,
    StorageURL,
    Store,
)
from mosaik.storage.engine import Location
from mosaik.storage.framework.format.segments import HEAD_SIZE, all_segments, expanded
from mosaik.storage.framework.open import SidecarFiles, open_engine_store

from .engines import DropsAfterCorruption, FallsBack, Trusts
from .journal import JournalEngine, Options

_HEADER = struct.Struct(">BBHIQQQII")


class LogProxy:
    """A proxy for a log."""

    def __init__(self, inner: GroupLog[Any], store: StoreProxy) -> None:
        self.inner = inner
        self.store = store

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def write(self, batch: WriteBatch[Any]) -> None:
        self.store.commit([(self, batch)])

    def append(self, entries: Sequence[Entry[Any]]) -> None:
        self.write(WriteBatch(entries=entries))


class StoreProxy:
    """A proxy for a store."""

    log_type: type[LogProxy] = LogProxy

    def __init__(self, inner: Store) -> None:
        self.inner = inner
        self.shared = self  # A writer thread commits through this.
        self.fence = inner.shared.fence

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def log(self, identity: LogIdentity, decode: Callable[[bytes], Any] | None = None) -> Any:
        return self.log_type(self.inner.log(identity, decode), self)

    def commit(self, batches: Sequence[tuple[Any, WriteBatch[Any]]]) -> None:
        self.inner.commit([(getattr(log, "inner", log), batch) for log, batch in batches])

    def verify(self, log: Any, report: Callable[[int], None] | None = None) -> None:
        self.inner.verify(getattr(log, "inner", log), report)


class Plugin(EnginePlugin[Options]):
    """A journal plugin with an optional faulty proxy, and optionally no lock or no watermark."""

    def __init__(
        self,
        scheme: str,
        proxy: type[StoreProxy] = StoreProxy,
        engine: type[JournalEngine] = JournalEngine,
        *,
        lock: bool = True,
        watermark: bool = True,
    ) -> None:
        def connect(location: Location, _options: Options) -> JournalEngine:
            assert location.path is not None
            return engine(location.path)

        super().__init__(scheme, Options, connect, capabilities=frozenset(Capability))
        self.proxy = proxy
        self.lock = lock
        self.watermark = watermark

    def open(self, url: StorageURL, options: Options, *, data_dir: Path | None, peer: bytes) -> Any:
        if self.lock and self.watermark:
            return self.proxy(super().open(url, options, data_dir=data_dir, peer=peer))
        path = Path(url.path)
        path.mkdir(parents=True, exist_ok=True)
        beside = SidecarFiles(path / f"lock.{os.getpid()}", path / "mosaik.watermark")
        opened = open_engine_store(
            lambda: self.connect(Location(url=url, path=path), options),
            key=f"{self.scheme}:{path}",
            url=str(url),
            peer=peer,
            sidecars=beside if self.watermark else None,
        )
        return Store(opened)


class AcceptsGaps(StoreProxy):
    """Silently drops entries that leave a gap, instead of rejecting them."""

    def commit(self, batches: Sequence[tuple[Any, WriteBatch[Any]]]) -> None:
        try:
            super().commit(batches)
        except InvalidBatch:
            if not all(self._gap(log, batch) for log, batch in batches):
                raise

    @staticmethod
    def _gap(log: GroupLog[Any], batch: WriteBatch[Any]) -> bool:
        return bool(batch.entries) and batch.entries[0].index > log.last_id.index + 1


class TakesSecondVotes(StoreProxy):
    """Accepts a second vote in a term without raising."""

    def commit(self, batches: Sequence[tuple[Any, WriteBatch[Any]]]) -> None:
        try:
            super().commit(batches)
        except InvalidBatch:
            log, batch = batches[0]
            state = batch.hard_state
            if state is None or state.term != log.hard_state.term or batch.entries:
                raise
            super().commit([(log, replace(batch, hard_state=None))])


class UnpagedLog(LogProxy):
    """Ignores the `limit` of `get_range`."""

    def get_range(self, first: int, last: int, *, limit: int | None = None) -> Sequence[Entry[Any]]:
        del limit
        return self.inner.get_range(first, last)


class Unpaged(StoreProxy):
    """A store of `UnpagedLog`s."""

    log_type = UnpagedLog


class HoldsBack(StoreProxy):
    """Makes the second half of a batch visible only when the next batch arrives."""

    def __init__(self, inner: Store) -> None:
        super().__init__(inner)
        self.withheld: dict[bytes, tuple[Any, Sequence[Entry[Any]]]] = {}

    def commit(self, batches: Sequence[tuple[Any, WriteBatch[Any]]]) -> None:
        for log, batch in batches:
            group = log.inner.identity.group
            pending = self.withheld.pop(group, (log, ()))[1]
            half = len(batch.entries) // 2
            visible = [*pending, *batch.entries[: len(batch.entries) - half]]
            self.withheld[group] = (log, batch.entries[len(batch.entries) - half :])
            super().commit([(log, replace(batch, entries=visible))])

    def close(self) -> None:
        for log, pending in self.withheld.values():
            super().commit([(log, WriteBatch(entries=pending))])
        self.withheld.clear()
        self.inner.close()


class CutsSuspects(StoreProxy):
    """Truncates a suspect tail on open, so that the next open no longer reports it."""

    def log(self, identity: LogIdentity, decode: Callable[[bytes], Any] | None = None) -> Any:
        log = super().log(identity, decode)
        log.suspect = log.inner.suspect
        if log.suspect is not None:
            log.write(WriteBatch(truncate_from=log.suspect.start))
        return log


class UncheckedLog(LogProxy):
    """Serves entries with wrong checksums."""

    def get_range(self, first: int, last: int, *, limit: int | None = None) -> Sequence[Entry[Any]]:
        try:
            return self.inner.get_range(first, last, limit=limit)
        except CorruptEntry:
            return [entry for entry in self._unchecked() if first <= entry.index <= last]

    def _unchecked(self) -> list[Entry[Any]]:
        found: list[Entry[Any]] = []
        inner: Any = self.inner
        with inner.store.reading(inner.slot) as rows:
            for blob in [expanded(*row) for run in all_segments(rows) for row in run]:
                at = HEAD_SIZE
                while at < len(blob):
                    _, kind, _, size, index, term, time, previous, checksum = _HEADER.unpack_from(
                        blob, at
                    )
                    sealed = blob[at : at + _HEADER.size + size]
                    # A corrupt entry of a run is expanded without its kind and term.
                    kind, term = EntryKind(kind or EntryKind.COMMAND), term or inner.term_at(index)
                    found.append(Entry(index, term, kind, time, previous, checksum, sealed))
                    at += len(sealed)
        return found


class Unchecked(StoreProxy):
    """A store of `UncheckedLog`s."""

    log_type = UncheckedLog


class Careless(Plugin):
    """Opens files of its own and lets `OSError` escape."""

    def open(self, url: StorageURL, options: Options, *, data_dir: Path | None, peer: bytes) -> Any:
        Path(url.path).mkdir(exist_ok=True)
        with ExitStack() as notes:
            for name in "abcdef":
                notes.enter_context((Path(url.path) / name).open("a"))
        return super().open(url, options, data_dir=data_dir, peer=peer)


class MarksEnds(StoreProxy):
    """Records only the end of each log in the watermark, and not the metadata revision."""

    def __init__(self, inner: Store) -> None:
        super().__init__(inner)
        marks = inner.shared._watermark
        assert marks is not None
        acknowledge = marks.acknowledge
        marks.acknowledge = lambda log, mark: acknowledge(log, mark._replace(revision=0))  # type: ignore[method-assign]  # the planted bug


accepts_gaps = Plugin("journal-accepts-gaps", AcceptsGaps)
admits_all = Plugin("journal-admits-all", lock=False)
careless = Careless("journal-careless")
cuts_suspects = Plugin("journal-cuts-suspects", CutsSuspects, Trusts)
falls_back = Plugin("journal-falls-back", engine=FallsBack, watermark=False)
holds_back = Plugin("journal-holds-back", HoldsBack)
keeps_no_mark = Plugin("journal-keeps-no-mark", engine=DropsAfterCorruption, watermark=False)
marks_ends = Plugin("journal-marks-ends", MarksEnds, DropsAfterCorruption)
takes_second_votes = Plugin("journal-takes-second-votes", TakesSecondVotes)
unpaged = Plugin("journal-unpaged", Unpaged)
unchecked = Plugin("journal-unchecked", Unchecked, Trusts)
