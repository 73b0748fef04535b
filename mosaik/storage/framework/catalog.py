"""Read access to a store's logs by group id, whether or not they are open.

The catalog combines the metadata in the engine with each log's `Mark` in the watermark file. The catalog
never writes.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from mosaik.encoding.digest import short
from mosaik.errors import CorruptEntry, UnexpectedStore
from mosaik.primitives.entry import Corruption, Entry
from mosaik.primitives.position import MAX_COUNT
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import Change, Engine, TooManyLogs
from mosaik.storage.framework.crash_recovery import (
    describe_stale_metadata,
    has_other_voters,
    is_corrupt,
    last_stored_index,
    last_term,
    recover,
)
from mosaik.storage.framework.format.metadata import STORE_KEY, LogMetadata, log_metadata_codec
from mosaik.storage.framework.format.segments import ReadSegments, find, read
from mosaik.storage.framework.format.watermark import MAX_LOGS, Mark, Watermark
from mosaik.storage.framework.ownership import check_components, is_unused
from mosaik.storage.framework.repair import (
    has_hidden_start,
    pruned_metadata,
    splice,
    uncovered_segments,
)
from mosaik.storage.framework.state import LogSlot, LogState, term_at


class LogCatalog:
    """Finds the logs of one store, reads their metadata and plans their repairs. It never writes."""

    def __init__(self, engine: Engine, watermark: Watermark | None, url: str) -> None:
        self.engine = engine
        self._watermark = watermark
        self._url = url
        #: For each key lineage, the groups that have or once had a log. Read on first use, so
        #: that adding a log does not read the metadata of all others.
        self._by_key: dict[bytes, list[bytes]] | None = None

    def groups(self) -> list[bytes]:
        """Return the group ids of the stored logs, then those of logs that were acknowledged but are lost."""
        stored = [key for key in self.engine.logs() if key != STORE_KEY]
        marked = self._watermark.logs if self._watermark is not None else []
        return [*stored, *sorted(key for key in {*marked} - {*stored} if self.mark(key) != Mark())]

    def mark(self, group: bytes) -> Mark:
        """Return a log's last acknowledged entry and metadata revision, as the watermark file records them.

        The result is an empty `Mark` if the store has no watermark file.
        """
        return self._watermark.mark(group) if self._watermark is not None else Mark()

    def find(self, group: bytes) -> LogMetadata | None:
        """Return a log's metadata, or None if the log was never created. Raise if the metadata is lost."""
        meta = self.engine.meta(group)
        if meta is not None:
            return log_metadata_codec.decode(meta, url=self._url)
        if self.mark(group) != Mark():
            raise CorruptEntry(
                0,
                "the log is gone, including its acknowledged data; "
                f"run `mosaik log reset --group {short(group)}` to rejoin as a new member",
                url=self._url,
            )
        return None

    def get(self, group: bytes) -> LogMetadata:
        """Return the metadata of a log that must exist."""
        return self.find(group) or log_metadata_codec.decode(b"", url=self._url)

    def identity(self, group: bytes) -> LogIdentity:
        """Return which group and node a log belongs to. Raise `CorruptEntry` if its metadata is unreadable.

        The error names the group, because the caller may be opening the log of another group.
        """
        try:
            return self.get(group).identity
        except CorruptEntry as error:
            reason = f"group {short(group)}: {error.reason}"
            raise CorruptEntry(error.index, reason, url=self._url) from error

    def with_key(self, key: bytes) -> list[LogIdentity]:
        """Return the identities of the logs whose group key has the identifier ``key``.

        Raise `CorruptEntry` if a log's metadata is unreadable.
        """
        if self._by_key is None:
            identities = [self.identity(group) for group in self.groups()]
            self._by_key = {}
            for identity in identities:
                self.expect(identity)
        found = [self.find(group) for group in self._by_key.get(key, ())]
        return [each.identity for each in found if each is not None and each.identity.key == key]

    def expect(self, identity: LogIdentity) -> None:
        """Add a new log to the cached index that `with_key` searches. Call this before creating the log."""
        if self._by_key is not None:
            groups = self._by_key.setdefault(bytes(identity.key), [])
            if identity.group not in groups:
                groups.append(bytes(identity.group))

    def forget(self, identity: LogIdentity) -> None:
        """Remove a deleted log from the cached index that `with_key` searches."""
        if self._by_key is not None:
            groups = self._by_key.pop(bytes(identity.key), [])
            if others := [each for each in groups if each != identity.group]:
                self._by_key[bytes(identity.key)] = others

    def segments(self, group: bytes) -> ReadSegments:
        return partial(self.engine.segments, group)

    def state(self, metadata: LogMetadata, *, unchecked: bool = False) -> LogState:
        """Rebuild a log's in-memory state from its metadata and its last stored entries.

        With ``unchecked``, do not check that all acknowledged entries are present, and do not end the log at
        an entry that the metadata records as corrupt.
        """
        group = metadata.identity.group
        mark = Mark() if unchecked else self.mark(group)
        if unchecked:
            metadata = replace(metadata, faulty_index=0)
        last_segment = self.engine.last_segment(group)
        return recover(metadata, self.segments(group), last_segment, mark, url=self._url)

    def find_unused(self, identity: LogIdentity) -> bytes | None:
        """Return the group id of a never-used log with this key and state machine but other group settings.

        Return None if there is no such log, or if ``identity`` has a log already.
        """
        if self.find(identity.group) is not None:
            return None
        for stored in self.with_key(identity.key):
            if stored.machine == identity.machine:
                group = stored.group
                empty = self.mark(group) == Mark() and self.engine.last_segment(group) is None
                return group if empty and is_unused(self.get(group)) else None
        return None

    def check_new_log(self, identity: LogIdentity) -> None:
        """Raise if a log must not be created for this identity.

        That is so if the store holds the maximum number of logs, or has a log with the same group key and
        state machine but other settings. An empty log beside that one would hide that the group's settings
        have changed.
        """
        for stored in self.with_key(identity.key):
            check_components(identity, stored, self._url)
        known = sum(map(len, (self._by_key or {}).values()))  # This includes moved logs.
        if known >= MAX_LOGS and len(self.groups()) >= MAX_LOGS:
            raise TooManyLogs.at(MAX_LOGS, self._url)

    def first_corrupt(self, group: bytes, index: int) -> int:
        """Return the first index of the consecutive unreadable entries that end at ``index``."""
        segments, first_index = self.segments(group), self.get(group).last_pruned.index + 1
        while index > first_index:
            try:
                find(segments, index - 1)
            except Corruption as corruption:
                index = min(index - 1, corruption.index)
            else:
                break
        return max(index, first_index)

    def plan_repair(self, group: bytes, entries: Sequence[Entry[Any]]) -> Change | None:
        """Return the change that overwrites corrupt entries with ``entries``, their copies from a peer.

        Return None if the checksums do not prove that the copies equal the original entries.
        """
        last_pruned, mark = self.get(group).last_pruned, self.mark(group).last_id
        segments = splice(self.segments(group), last_pruned, mark, entries)
        if segments is None:
            return None
        return Change(log=group, segments=[(each.first, each.blob) for each in segments])

    def read_for_repair(self, group: bytes, first: int, limit: int) -> list[Entry[Any]]:
        """Return the entries from ``first`` up to the first corrupt one, or about ``limit`` bytes."""
        entries: list[Entry[Any]] = []
        with suppress(CorruptEntry):  # The entries may be readable although the metadata is not.
            if first <= self.get(group).last_pruned.index:
                return entries
        with suppress(Corruption):
            for entry in read(self.segments(group), first, MAX_COUNT, limit):
                entries.append(entry)  # noqa: PERF402  # Keeps what was read before the exception.
        return entries

    def plan_discard_covered(self, group: bytes) -> tuple[LogMetadata, Change] | None:
        """Return the metadata and the change that prune a log up to its snapshot, if any is needed."""
        metadata, segments, mark = self.find(group), self.segments(group), self.mark(group)
        if metadata is None or metadata.snapshot is None:
            return None
        included, pruned = metadata.snapshot.last_included, metadata.last_pruned
        if included.index < pruned.index:
            return None
        if included.index == pruned.index and not has_hidden_start(segments, pruned):
            return None
        if reason := describe_stale_metadata(metadata, mark):
            # Writing the metadata would raise its revision, and so hide that a vote may be lost.
            raise CorruptEntry(0, reason, url=self._url)
        stored_end = last_stored_index(metadata, self.engine.last_segment(group))
        rest = uncovered_segments(segments, included)
        metadata = pruned_metadata(metadata, included, max(stored_end, mark.last_id.index))
        return metadata, Change(
            log=group,
            delete_below=included.index + 1,
            segments=[(each.first, each.blob) for each in rest],
            meta=log_metadata_codec.encode(metadata),
        )

    def is_covered_and_corrupt(self, group: bytes, index: int) -> bool:
        """Return True if an entry cannot be read and the log's snapshot includes it."""
        snapshot = self.get(group).snapshot
        covered = snapshot is not None and index <= snapshot.last_included.index
        return covered and is_corrupt(self.segments(group), index)

    def plan_mark_faulty(self, group: bytes, first: int) -> tuple[LogMetadata, LogState] | None:
        """Return a log's metadata and state with the log cut off before its corrupt entry ``first``.

        The entries from ``first`` on stay stored, but count as unreadable until a leader supplies them.
        Returns None if that entry is not corrupt, or if no other voter could supply it.
        """
        metadata, segments = self.get(group), self.segments(group)
        if not is_corrupt(segments, first) or not has_other_voters(metadata, segments):
            return None
        metadata = replace(metadata, faulty_index=min(first, metadata.faulty_index or first))
        state = self.state(metadata)
        # There is no suspect range if the entry was truncated after the failed read.
        return record_suspect_range(metadata, state) if state.suspect is not None else None

    def is_rolled_back(self, stored: LogMetadata, known: LogState) -> bool:
        """Return True if the store lacks one of the commits that led to the state ``known``."""
        end = max(self._stored_end(stored), stored.suspect)
        return (stored.revision, end) < (known.revision, known.end)

    def resumed_state(self, stored: LogMetadata | None, previous: LogSlot) -> LogState:
        """Return the state with which a log continues after its store was rolled back while the node ran.

        It is the ``previous`` state, in which the entries that the store has lost are recorded as missing but
        possibly acknowledged (`GroupLog.suspect`). Raise `UnexpectedStore` if the store holds other entries.
        """
        known, group = previous.state, previous.identity.group
        end = self._stored_end(stored) if stored is not None else 0
        if stored is not None and end > known.last_pruned.index:
            is_same_cluster = stored.hard_state.cluster_id == known.hard_state.cluster_id
            if not is_same_cluster or last_term(stored) != term_at(known, end):
                raise rolled_back_error(self._url, f"another entry at index {end}")
        term = max(known.last_id.term, known.suspect_term)
        metadata = replace(
            known.metadata(b"", previous.identity), suspect=known.end, suspect_term=term
        )
        if known.snapshot is not None and end < known.snapshot.last_included.index:
            metadata = pruned_metadata(metadata, known.snapshot.last_included, known.end)
        last_segment = self.engine.last_segment(group)
        return recover(metadata, self.segments(group), last_segment, Mark(), url=self._url)

    def _stored_end(self, metadata: LogMetadata) -> int:
        last_segment = self.engine.last_segment(metadata.identity.group)
        return max(last_stored_index(metadata, last_segment), metadata.last_pruned.index)


def rolled_back_error(url: str, found: str) -> UnexpectedStore:
    """Return the error for a store that was rolled back or replaced, so that the node cannot continue."""
    return UnexpectedStore(
        f"{url} was rolled back or replaced while this node ran: it holds {found}. Bring back the "
        "newer store and restart. If there is none, run `mosaik log reset URL --group ID` for each group "
        "that works without this node; otherwise stop all nodes and run `mosaik recover plan --rolled-back`",
        expected=url,
        found=found,
    )


def record_suspect_range(metadata: LogMetadata, state: LogState) -> tuple[LogMetadata, LogState]:
    """Return a log's metadata and state with the extent of its corrupt tail recorded in the metadata.

    The entries of that tail may have been acknowledged, and a later open may have no other way to learn of
    them: the watermark file follows the shortened log, and rewriting a corrupt segment discards the rest of
    that segment.
    """
    assert state.suspect is not None
    metadata = replace(
        metadata,
        suspect=state.suspect.end,
        suspect_term=state.suspect_term,
        revision=metadata.revision + 1,
    )
    return metadata, replace(state, revision=metadata.revision)
