"""Discards a stopped node's logs, so that the node rejoins their groups as a new replica.

A reset empties logs in the store. It also marks their entries in the data directory's `Manifest`, so that the
node accepts the empty logs. It has two steps, `plan_reset` and `apply_reset`, so that the caller can ask for
confirmation in between.

A log's snapshots are deleted after the log, unless another store of the node may need them.

A database cannot delete entries from a page that it cannot read. A log with such a page goes only with the
whole store, so the reset fails with the commands for that, and names the groups that share the store.
"""

import re
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Final, NamedTuple

from mosaik.admin.inspect import StoredLogReport, StoreReport, inspect_store, select_groups
from mosaik.admin.node_store import node_store_url
from mosaik.admin.progress import warn
from mosaik.admin.snapshots import SnapshotFiles
from mosaik.encoding.digest import DIGEST_SIZE
from mosaik.errors import ConfigError, CorruptEntry, MosaikError, StoragePoisoned
from mosaik.primitives.encryption import Keys
from mosaik.storage.contract import LogIdentity
from mosaik.storage.data_dir.manifest import Manifest, ManifestEntry
from mosaik.storage.data_dir.pages import delete_pages
from mosaik.storage.framework.format.segments import all_segments
from mosaik.storage.framework.maintenance import reset_log
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.location import same_location, shown_location
from mosaik.storage.offline import open_offline
from mosaik.storage.registry import locate_storage, probe_storage
from mosaik.storage.server_url import SERVERS
from mosaik.storage.transient import is_transient
from mosaik.storage.url import StorageURL, is_memory_url

#: The most groups that an error lists.
_MAX_LISTED: Final = 20
#: `mosaik storage delete` removes the files of these. Any other store it empties by a write, as a reset does.
_FILE_BACKENDS: Final = ("sqlite", "lmdb", "rocksdb")
#: How the backends begin their own advice, which names no store and no group.
_GENERAL_ADVICE: Final = "; restore the store from a backup"


class ResetPlan(NamedTuple):
    """The logs that a reset will empty, and the records of them that it will mark in the data directory.

    If the store is gone, ``url`` and ``files`` are None and ``redacted_url`` and ``location`` are empty.
    ``remedy`` says what to do if the database turns out to be too corrupt for the reset.
    """

    url: str | None
    redacted_url: str
    location: str
    data_dir: Path | None
    logs: list[StoredLogReport]
    manifest: Manifest | None
    entries: list[ManifestEntry]
    files: Callable[[Keys], SnapshotFiles] | None = None
    remedy: str = ""

    @property
    def missing(self) -> list[ManifestEntry]:
        """The data directory's records of logs that are not in the store."""
        return [each for each in self.entries if not any(_records(each, log) for log in self.logs)]


def _records(entry: ManifestEntry, log: StoredLogReport) -> bool:
    return (entry.key, entry.machine) == (log.key, log.components.get("machine", ""))


def plan_reset(
    url: str | None,
    *,
    data_dir: Path | None = None,
    group: str | None = None,
    snapshots: str | None = None,
) -> ResetPlan:
    """Return what a reset would discard, without changing any log. Pass the result to `apply_reset`.

    ``url`` may be a bare backend name. It is None if the store is gone, and the reset then changes only the
    data directory's records of the logs. ``group`` is a prefix of the hex id of the only group to reset.
    Raises `CorruptEntry` if the store is too corrupt to be opened.
    """
    if url is None and data_dir is None:
        raise ConfigError("pass the store's URL or, if the store is gone, only --data-dir")
    url = url and node_store_url(url, data_dir, discards=True)
    manifest = Manifest(data_dir.absolute()) if data_dir is not None else None
    entries = manifest.entries() if manifest is not None else []
    files = partial(SnapshotFiles, url, data_dir, snapshots) if url is not None else None
    report = StoreReport(url=StorageURL.redact(url) if url else "")
    location = locate_storage(url, data_dir=data_dir) if url else ""
    if url is not None and not (manifest and entries and _is_missing(url, manifest.data_dir)):
        report, data_dir = _inspect(url, data_dir)
    groups = [log.group for log in report.logs]
    groups += [it.group for it in entries if not it.reset and same_location(it.url, location)]
    remedy = _deletion_remedy(report.url, manifest, groups)
    if report.corruption:
        raise _too_corrupt(report.corruption, remedy, report.url)
    logs, entries = _select(report, location, entries, group)
    if manifest is not None and not (logs or entries):
        # The URL may name the store that is to replace a lost one. Stores that exist must stay protected.
        entries = _of_missing_stores(manifest)
    if url is None and not entries:
        raise ConfigError(f"{data_dir} records no log; check the path, or pass a store's URL")
    if url is None and manifest is not None:
        missing = _of_missing_stores(manifest)
        for kept in sorted({it.url for it in entries if it not in missing}):
            warn(
                f"{StorageURL.redact(kept)} may still exist, and is not changed. If the node goes on using "
                "that store, pass the store's URL to discard its log"
            )
    return ResetPlan(url, report.url, location, data_dir, logs, manifest, entries, files, remedy)


def apply_reset(plan: ResetPlan) -> Iterator[tuple[str, str | None]]:
    """Carry out a reset as the result is iterated. Exhaust the iterator to complete it.

    Yields each group's id once its log is discarded, with the new store id, both in hex. The store id
    is None if the node will create the log at its next start. After an error, the groups yielded so far
    stay reset. Raises `CorruptEntry` if the database cannot delete a log because of a corrupt page.
    """
    if plan.url is not None and plan.logs:
        with open_offline(plan.url, data_dir=plan.data_dir) as store, _naming_the_remedy(plan):
            _require_deletable(store.shared, plan.logs)
            for log in plan.logs:
                hard_state = reset_log(store.shared, bytes.fromhex(log.group))
                if log.snapshot is not None and plan.files is not None:
                    _discard_snapshots(plan, log, plan.files(store.shared.keys))
                yield log.group, hard_state.store.hex() if hard_state is not None else None
    if plan.manifest is not None:
        for entry in plan.entries:
            plan.manifest.mark_reset(entry)
            delete_pages(plan.manifest.data_dir, bytes.fromhex(entry.group))
    emptied = {log.group for log in plan.logs}
    yield from ((entry.group, None) for entry in plan.missing if entry.group not in emptied)


def _require_deletable(store: EngineStore, logs: Sequence[StoredLogReport]) -> None:
    """Raise `CorruptEntry` if one of these logs is in a RocksDB store, and has a corrupt block.

    Other databases fail the deletion. RocksDB only records it, and meets the block in a later compaction.
    From then on it refuses the writes of all groups.
    """
    if not store.describe().engine.startswith("RocksDB"):
        return
    with store.exclusive(), store.access.translate_errors():
        for log in logs:
            for _ in all_segments(store.catalog.segments(bytes.fromhex(log.group))):
                pass


@contextmanager
def _naming_the_remedy(plan: ResetPlan) -> Generator[None]:
    try:
        yield
    except CorruptEntry as error:
        raise _too_corrupt(error.reason, plan.remedy, plan.redacted_url) from None
    except StoragePoisoned as error:
        if isinstance(cause := error.__cause__, CorruptEntry):
            raise _too_corrupt(cause.reason, plan.remedy, plan.redacted_url) from None
        if is_transient(error):
            raise
        # A plugin's driver reports corruption with an exception of its own.
        raise StoragePoisoned(
            f"{error}. If that happens again, the database may be corrupt. Then {plan.remedy}",
            url=error.url,
        ) from cause


def _too_corrupt(reason: str, remedy: str, url: str) -> CorruptEntry:
    found = reason.partition(_GENERAL_ADVICE)[0]
    return CorruptEntry(0, f"{found}. Its logs cannot be reset individually, so {remedy}", url=url)


def _deletion_remedy(url: str, manifest: Manifest | None, groups: Sequence[str]) -> str:
    """Return the advice to delete a store that holds the logs of ``groups``, which are ids in hex."""
    directory = quote(str(manifest.data_dir)) if manifest is not None else "DIR"
    # Without the URL, the reset would also give up the logs in the node's other stores.
    arguments = f"{quote(url)} --data-dir {directory}"
    ids = sorted({each[:10] for each in groups})
    if len(ids) > _MAX_LISTED:
        ids[_MAX_LISTED:] = [f"and {len(ids) - _MAX_LISTED:,} more"]
    listed = f" ({', '.join(ids)})" if ids else ""
    how = f"`mosaik storage delete {arguments}`"
    if re.split("[:?]", url)[0] not in _FILE_BACKENDS:
        how = "the database's own tools, or move its files aside"
    return (
        f"remove the whole store with {how}, and run `mosaik log reset {arguments}`. That discards this "
        f"node's log of every group in the store{listed}, so first check that each of them has a quorum "
        "without this node"
    )


def _discard_snapshots(plan: ResetPlan, log: StoredLogReport, files: SnapshotFiles) -> None:
    delete_pages(files.data_dir, bytes.fromhex(log.group))
    for entry in Manifest(files.data_dir).entries() if files.data_dir is not None else ():
        if entry.group == log.group and not same_location(entry.url, plan.location):
            url = shown_location(entry.url)
            warn(f"the snapshots of group {log.group[:10]} were kept for the log in {url}")
            return
    group, peer, key = map(bytes.fromhex, (log.group, log.peer, log.key))
    files.discard(LogIdentity(group=group, peer=peer, key=key, components=log.components))


def _is_missing(url: str, data_dir: Path) -> bool:
    parsed = StorageURL.parse(url)
    if parsed.scheme.rpartition("+")[2] in SERVERS.values() and not parsed.query.get("store"):
        return False  # ambiguous: opening the URL reports that it must name a store
    probe = probe_storage(parsed, peer=bytes(DIGEST_SIZE), data_dir=data_dir)
    return bool(probe.missing) if probe is not None else is_memory_url(url)


def _of_missing_stores(manifest: Manifest) -> list[ManifestEntry]:
    entries, missing = manifest.entries(), set[str]()
    for url in {each.url for each in entries}:
        with suppress(MosaikError):  # Its backend may not be installed.
            if _is_missing(url, manifest.data_dir):
                missing.add(url)
    return [each for each in entries if each.url in missing]


def _inspect(url: str, data_dir: Path | None) -> tuple[StoreReport, Path | None]:
    """Return a report of a store's logs, and the data directory to open the store with, or None.

    If a server's store is refused with the data directory, as after a rollback, it is opened without one.
    """
    report = inspect_store(url, data_dir=data_dir)
    if report.corruption and data_dir is not None and "://" in url:
        # The watermark in the data directory rejects a rolled-back server. That must not prevent a reset.
        data_dir, report = None, inspect_store(url)
    return report, data_dir


def _select(
    report: StoreReport, location: str, entries: list[ManifestEntry], prefix: str | None
) -> tuple[list[StoredLogReport], list[ManifestEntry]]:
    """Return the logs to empty, and the data directory's records of logs that are to be marked as reset."""
    logs = {bytes.fromhex(log.group): log for log in report.logs}
    if prefix is None:
        # Resetting a store that the node has moved away from must not affect the store in use.
        for_store = [entry for entry in entries if same_location(entry.url, location)]
        return [*logs.values()], for_store if location else entries
    [group] = select_groups([*{*logs, *(bytes.fromhex(entry.group) for entry in entries)}], prefix)
    for_group = [entry for entry in entries if entry.group == group.hex()]
    if group not in logs:
        return [], for_group
    return [logs[group]], for_group or [entry for entry in entries if _records(entry, logs[group])]
