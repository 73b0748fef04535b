"""Back up a stopped node. The format is `mosaik.storage.backup.format`."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from mosaik.admin.copy import require_finished, warn_if_fenced
from mosaik.admin.node_store import node_store_url
from mosaik.admin.progress import ProgressTracker, no_progress, warn
from mosaik.admin.snapshots import SnapshotFiles, run_blocking
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError, CorruptEntry
from mosaik.primitives.encryption import keys_in_use
from mosaik.primitives.entry import Entry
from mosaik.storage.backup.file import backup_path, write_backup
from mosaik.storage.backup.format import (
    BackupHeader,
    BlockingRunner,
    LogHeader,
    encrypt_backup,
    intact_header,
    read_header,
    start_at_snapshot,
    stream_backup,
    truncate_header,
)
from mosaik.storage.data_dir.retired_keys import KeyFloor
from mosaik.storage.data_dir.unrestored import known_groups
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.maintenance import inspect_log, list_groups, scan_inspected_log
from mosaik.storage.framework.state import log_id_of
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.offline import open_offline


class BackupResult(NamedTuple):
    """A backup's path, its size in bytes, and the logs in it."""

    path: Path
    size: int
    logs: list[LogHeader]


def back_up_store(
    url: str,
    target: str | Path,
    *,
    data_dir: Path | None = None,
    snapshots: str | None = None,
    salvage: bool = False,
    history: bool = False,
    progress: ProgressTracker = no_progress,
) -> BackupResult:
    """Write all logs of a stopped node, with their snapshots, to a backup file. Blocks.

    ``target`` is a new file, or a directory in which to create one. Returns the file's path, its size and its
    logs. Raises `ConfigError` if the store holds no logs.

    With ``salvage``, a corrupt log is backed up to its first corrupt entry instead of failing. Later entries
    are omitted even if they were acknowledged.

    With ``history``, the backup reaches as far back as possible: each log gets its oldest usable snapshot
    instead of the newest, or no snapshot if none of its entries were pruned.
    """
    if salvage and history:
        raise ConfigError("--salvage starts at the newest snapshot; omit it, or omit --history")
    with open_offline(node_store_url(url, data_dir), data_dir=data_dir) as store:
        files = SnapshotFiles(url, data_dir, snapshots, store.shared.keys)
        redacted = store.describe().url
        if salvage:
            engine = store.shared
            logs = [_salvage(engine, group, files) for group in list_groups(engine)]
        else:
            logs = [(read_header(each, log := store.log(each)), log) for each in store.logs()]
            require_finished([header for header, _ in logs], redacted)
            find = files.find_oldest if history else files.find_usable
            logs = [
                (msgspec.structs.replace(header, snapshot=find(log)), log) for header, log in logs
            ]
        logs = [(_with_key_floor(header, files.data_dir), log) for header, log in logs]
        headers = [header for header, _ in logs]
        if not headers:
            raise ConfigError(f"{redacted} holds no logs")
        require_finished(headers, redacted)
        for header in headers:
            warn_if_fenced(header)
        peer = headers[0].identity.peer
        path = backup_path(target, peer)
        backup_header = BackupHeader.now(
            redacted, peer, hot=False, groups=known_groups(files.data_dir)
        )
        with progress("backing up", sum(header.count for header in headers)) as advance:
            chunks = stream_backup(backup_header, logs, _inline_runner(advance), files.open)
            chunks = encrypt_backup(keys_in_use().keys, chunks)
            size = run_blocking(lambda: write_backup(path, chunks))
    return BackupResult(path, size, headers)


def _with_key_floor(header: LogHeader, data_dir: Path | None) -> LogHeader:
    floor = KeyFloor(data_dir, header.identity.group).read() if data_dir else 0
    return msgspec.structs.replace(header, key_floor=floor)


def _inline_runner(advance: Callable[[int], None]) -> BlockingRunner:
    """Return the function through which a backup reads entries, and reports their number to ``advance``.

    The function blocks the event loop instead of using a thread, because the loop has no other work.
    """

    async def run(read: Callable[[], Sequence[Entry[Any]]]) -> Sequence[Entry[Any]]:
        entries = read()
        advance(len(entries))
        return entries

    return run


def _salvage(
    store: EngineStore, group: bytes, files: SnapshotFiles
) -> tuple[LogHeader, GroupLog[Any]]:
    """Return a group's log, and a header (the log's metadata) that ends it before its first corrupt entry.

    Corrupt entries that the snapshot covers do not end the log. The backup starts at the snapshot instead.
    """
    inspected = inspect_log(store, group)
    log, url = inspected.log, store.describe().url
    header = intact_header(log.identity, log)
    findings = list(scan_inspected_log(inspected))
    if inspected.error is not None or (inspected.loss and not inspected.repair_end):
        # The last entries may be ones that were truncated and replaced by acknowledged entries.
        reasons = "; ".join(finding.reason for finding in findings if not finding.first)
        raise CorruptEntry(
            0, f"cannot tell which entries of this log are valid: {reasons}", url=url
        )
    for finding in findings:
        warn(f"group {short(group)}: {finding}")
    snapshot = files.find_usable(log)
    covered = snapshot.last_included.index if snapshot is not None else 0
    if snapshot is not None and any(0 < finding.first <= covered for finding in findings):
        inspected = inspect_log(store, group, after=snapshot.last_included)
        log, header = inspected.log, intact_header(log.identity, inspected.log)
        findings = list(scan_inspected_log(inspected))
    first_corrupt = next((finding.first for finding in findings if finding.first), 0)
    end = header.last_id
    if 0 < first_corrupt <= end.index:
        last = log.get(first_corrupt - 1)
        end = log_id_of(last) if last is not None else header.last_pruned
    # Truncate in any case: the hard state may refer to entries beyond the intact end.
    header = msgspec.structs.replace(truncate_header(header, end), snapshot=snapshot)
    if snapshot is not None and (first_corrupt or end.index <= covered):
        header = start_at_snapshot(header, snapshot)
    if first_corrupt or header.last_id.index < max(inspected.mark.index, inspected.repair_end):
        if not header.last_id.index:
            raise CorruptEntry(first_corrupt, "no intact entry precedes the corruption", url=url)
        warn(f"group {short(group)}: the backup ends at entry {header.last_id.index}")
    return header, log
