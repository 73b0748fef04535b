"""`LogRepair`: what an open store does about corrupt entries. `repair` plans the changes."""

from collections.abc import Sequence
from typing import Any

from mosaik.primitives.entry import Entry
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import Change
from mosaik.storage.framework.access import EngineAccess
from mosaik.storage.framework.catalog import LogCatalog
from mosaik.storage.framework.format.metadata import log_metadata_codec
from mosaik.storage.framework.open_logs import OpenLogs
from mosaik.storage.framework.ownership import check_identity


class LogRepair:
    """Finds, replaces and discards the corrupt entries of a store's logs, whether or not they are open."""

    def __init__(self, access: EngineAccess, catalog: LogCatalog, logs: OpenLogs) -> None:
        self._access = access
        self._catalog = catalog
        self._logs = logs

    def first_corrupt(self, identity: LogIdentity, index: int) -> int:
        """Return the first index of the consecutive unreadable entries that include ``index``.

        Like the other repair methods, it raises `CorruptEntry` if the log's metadata is lost too.
        """
        with self._access.lock, self._access.translate_errors():
            self._access.require_usable()
            check_identity(identity, self._access.metadata, self._access.url)
            return self._catalog.first_corrupt(bytes(identity.group), index)

    def repair(self, identity: LogIdentity, entries: Sequence[Entry[Any]]) -> bool:
        """Overwrite corrupt entries with another replica's, which start at the first corrupt one.

        Returns False, with nothing changed, if they differ from the original ones or are too few to
        prove that they match.
        """
        with self._access.lock:
            engine = self._access.require_usable()
            check_identity(identity, self._access.metadata, self._access.url)
            with self._access.translate_errors():
                change = self._catalog.plan_repair(bytes(identity.group), entries)
            if change is not None:
                self._access.transact(engine, [change])
            return change is not None

    def read_for_repair(self, identity: LogIdentity, first: int, limit: int) -> list[Entry[Any]]:
        """Read about ``limit`` bytes of entries for a peer's repair, stopping at the first unreadable one.

        Unlike a normal read, this also returns intact entries that follow a corrupt one in the log.
        """
        with self._access.lock, self._access.translate_errors():
            self._access.require_usable()
            check_identity(identity, self._access.metadata, self._access.url)
            return self._catalog.read_for_repair(bytes(identity.group), first, limit)

    def mark_faulty(self, identity: LogIdentity, first: int) -> bool:
        """Record that entry ``first`` is corrupt, so that the log ends before it until a leader resends it.

        That entry and all later ones become `GroupLog.suspect`. The log is never shortened to less than its
        snapshot. Returns True if the log can be opened now, and False, with nothing changed, if the entry is
        readable or no other voter could supply it.
        """
        with self._access.lock:
            engine, group = self._access.require_usable(), bytes(identity.group)
            check_identity(identity, self._access.metadata, self._access.url)
            with self._access.translate_errors():
                if self._catalog.is_covered_and_corrupt(group, first):
                    self._logs.discard_covered(engine, group)
                if first <= self._catalog.get(group).last_pruned.index:
                    return True  # The entry was pruned after the failed read, so it is not needed.
                marked = self._catalog.plan_mark_faulty(group, first)
                if marked is not None and marked[1].ends_before_snapshot:
                    self._logs.discard_covered(engine, group)
                    marked = self._catalog.plan_mark_faulty(group, first)
                if marked is None:
                    return False
            metadata, state = marked
            self._access.transact(
                engine, [Change(log=group, meta=log_metadata_codec.encode(metadata))]
            )
            self._logs.set_state(group, metadata.identity, state)
            return True

    def discard_covered(self, identity: LogIdentity) -> bool:
        """Prune a log up to its snapshot, to get rid of corrupt entries that the snapshot makes unnecessary.

        This also works on a log that cannot be opened. Returns True if the log has changed, so that a failed
        open or read is worth another attempt.
        """
        with self._access.lock, self._access.translate_errors():
            engine = self._access.require_usable()
            check_identity(identity, self._access.metadata, self._access.url)
            return self._logs.discard_covered(engine, bytes(identity.group))
