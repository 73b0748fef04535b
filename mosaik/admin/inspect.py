"""Summarizes the logs in a stopped node's store, reading only their metadata and their ends."""

from collections.abc import Mapping
from pathlib import Path

import msgspec

from mosaik.admin.node_store import node_store_url
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError, CorruptEntry
from mosaik.primitives.hard_state import LogId, SnapshotRef
from mosaik.storage.contract import LogIdentity
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.framework.maintenance import InspectedLog, inspect_log, survey_logs
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.offline import open_offline
from mosaik.storage.url import StorageURL


class LogIdReport(msgspec.Struct, frozen=True):
    """A `LogId` with its checksum in hex. The checksum also covers all earlier entries."""

    term: int
    index: int
    checksum: str

    def __str__(self) -> str:
        if not self.index:
            return "none"
        return f"{self.index} (term {self.term}, checksum {self.checksum})"


class StoredSnapshotReport(msgspec.Struct, frozen=True, kw_only=True):
    """The snapshot that a log records, whose file was not read. ``digest`` is its BLAKE3 hash in hex."""

    name: str
    last_included: LogIdReport
    bytes: int
    digest: str
    machine_version: int = 1


class StoredLogReport(msgspec.Struct, frozen=True, kw_only=True):
    """A summary of one log. Ids are in hex.

    If the log's metadata is corrupt, only ``group`` and ``corruption`` are set.

    Attributes:
        name: The group's `GroupReport.name`, if the data directory is given and has recorded it.
        key: An id of the group key, which stays the same when the key is rotated.
        components: The other values from which the group id is derived.
        cluster_id: The cluster id; empty before bootstrap.
        voted_for: The replica's vote in its current term, as ``peer/store.incarnation``.
        last: The last intact entry.
        watermark: The last entry that is known to have been acknowledged.
        entries: The number of entries after ``last_pruned``, up to ``last``.
        suspect: The first and last index of the corrupt entries that end the log after ``watermark``.
        quarantined: Whether the replica is barred from voting and replication, because a copy or restore did
            not finish or its disk was rolled back.
        fenced: The index at which the replica's state differed from the majority's, or 0.
        corruption: The corruption that is visible without reading every entry; empty if there is none.
    """

    group: str
    name: str = ""
    peer: str = ""
    key: str = ""
    components: Mapping[str, str] = {}
    store: str = ""
    incarnation: int = 0
    cluster_id: str = ""
    term: int = 0
    voted_for: str | None = None
    last_pruned: LogIdReport | None = None
    snapshot: StoredSnapshotReport | None = None
    last: LogIdReport | None = None
    watermark: LogIdReport | None = None
    entries: int = 0
    suspect: tuple[int, int] | None = None
    quarantined: bool = False
    fenced: int = 0
    corruption: str = ""


class StoreReport(msgspec.Struct, frozen=True, kw_only=True):
    """A summary of a store. Ids are in hex.

    ``url`` has no password. ``corruption`` says why it could not be opened, and is empty if it could.
    ``size`` is in bytes, or None if unknown. ``packed`` says whether a `Storage` holds many entries in each
    value. It is None for the backends on a database server.
    """

    url: str
    peer: str = ""
    store: str = ""
    engine: str = ""
    size: int | None = None
    packed: bool | None = None
    capabilities: tuple[str, ...] = ()
    settings: Mapping[str, str] = {}
    logs: tuple[StoredLogReport, ...] = ()
    corruption: str = ""

    @property
    def ok(self) -> bool:
        """Whether no corruption is visible and no log is quarantined (barred from voting and replication)."""
        return not self.corruption and not any(
            log.corruption or log.suspect or log.quarantined for log in self.logs
        )


def inspect_store(url: str, *, data_dir: Path | None = None) -> StoreReport:
    """Summarize a stopped node's store. Corruption is reported, not raised.

    No entry, term or vote is changed, but the engine may run its own crash recovery.
    """
    try:
        with open_offline(node_store_url(url, data_dir), data_dir=data_dir) as store:
            return _store_report(store.shared, Manifest(data_dir) if data_dir else None)
    except CorruptEntry as error:
        return StoreReport(url=str(StorageURL.parse(url)), corruption=error.reason)


def _store_report(store: EngineStore, manifest: Manifest | None) -> StoreReport:
    description, metadata = store.describe(), store.metadata
    return StoreReport(
        url=description.url,
        peer=metadata.peer.hex(),
        store=metadata.store.hex(),
        engine=description.engine,
        size=store.size(),
        packed=None if store.adapter is None else store.adapter.is_packed,
        capabilities=tuple(sorted(description.capabilities)),
        settings=description.settings,
        logs=tuple(
            _log_report(store, group, identity, manifest) for group, identity in survey_logs(store)
        ),
    )


def _log_report(
    store: EngineStore,
    group: bytes,
    identity: LogIdentity | CorruptEntry,
    manifest: Manifest | None,
) -> StoredLogReport:
    if isinstance(identity, CorruptEntry):
        return StoredLogReport(group=group.hex(), corruption=identity.reason)
    inspected = inspect_log(store, group)
    log, hard_state = inspected.log, inspected.log.hard_state
    return StoredLogReport(
        group=group.hex(),
        name=manifest.name(identity) if manifest else "",
        peer=identity.peer.hex(),
        key=identity.key.hex(),
        components=identity.components,
        store=hard_state.store.hex(),
        incarnation=hard_state.incarnation,
        cluster_id=hard_state.cluster_id.hex(),
        term=hard_state.term,
        voted_for=str(hard_state.voted_for) if hard_state.voted_for is not None else None,
        last_pruned=_log_id_report(log.last_pruned),
        snapshot=_snapshot_report(log.snapshot) if log.snapshot is not None else None,
        last=_log_id_report(log.last_id),
        watermark=_log_id_report(inspected.mark),
        entries=log.last_id.index - log.last_pruned.index,
        suspect=(log.suspect.start, log.suspect.end) if log.suspect else None,
        quarantined=hard_state.quarantine,
        fenced=hard_state.fenced,
        corruption=_visible_corruption(inspected),
    )


def _log_id_report(log_id: LogId) -> LogIdReport:
    return LogIdReport(log_id.term, log_id.index, f"{log_id.checksum:08x}")


def _snapshot_report(ref: SnapshotRef) -> StoredSnapshotReport:
    return StoredSnapshotReport(
        name=ref.name,
        last_included=_log_id_report(ref.last_included),
        bytes=ref.size,
        digest=ref.digest.hex(),
        machine_version=ref.metadata.machine.version,
    )


def _visible_corruption(inspected: InspectedLog) -> str:
    if inspected.error is not None:
        return f"cannot read the end of the log: {inspected.error.reason}"
    last, acknowledged = inspected.log.last_id.index, inspected.mark.index
    if last < acknowledged:
        return f"the log ends at {last}, but {acknowledged} entries were acknowledged"
    return inspected.loss


def select_groups(groups: list[bytes], prefix: str | None) -> list[bytes]:
    """Return the one group whose hex id starts with a prefix, or all groups if the prefix is None."""
    if prefix is None:
        return groups
    matches = [group for group in groups if group.hex().startswith(prefix.lower())]
    if len(matches) == 1:
        return matches
    problem = "several group ids start" if matches else "no group id starts"
    available = ", ".join(short(group) for group in groups) or "none"
    raise ConfigError(f"{problem} with {prefix!r}; available groups: {available}")
