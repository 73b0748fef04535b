"""Read old backups, and write the converted one."""

from collections.abc import AsyncGenerator, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from mosaik.admin.convert.choice import LogCopy, choose_copy
from mosaik.admin.convert.log import FindDefinition, LogConverter
from mosaik.admin.convert.old_formats import (
    Inconvertible,
    LogPieces,
    OldBackup,
    OldLogHeader,
    read_configuration,
)
from mosaik.admin.inspect import select_groups
from mosaik.admin.progress import ProgressCallback, ProgressTracker, no_progress
from mosaik.admin.restore import warn_if_unencrypted
from mosaik.admin.snapshots import run_blocking
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError, StorageMismatch
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.primitives.encryption import keys_in_use
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.hard_state import SnapshotMetadata
from mosaik.primitives.membership import Configuration
from mosaik.replica.apply.applier import AnyMachine
from mosaik.storage.backup.file import backup_path, require_new, write_backup
from mosaik.storage.backup.format import BackupEncoder, BackupHeader, LogHeader, encrypt_backup
from mosaik.storage.backup.point import Moment


class ConvertedLog(NamedTuple):
    """A log of the new backup, and the copy that it was made from. See `LogConverter` for the flag."""

    header: LogHeader
    source: LogCopy
    replays_resealed: bool
    max_idempotency_keys: int


class Conversion(NamedTuple):
    """The new backup, its size in bytes, its logs, and the groups of the old nodes that it lacks."""

    path: Path
    size: int
    logs: list[ConvertedLog]
    left_out: list[bytes]


class _Definitions:
    """The definitions of the application's machines. A group of another kind needs no import of those."""

    def __init__(self, machines: Iterable[AnyMachine]) -> None:
        self._waiting = iter(machines)
        self._known: dict[bytes, Definition] = {}

    def find(self, signature: bytes) -> Definition:
        while signature not in self._known:
            if (machine := next(self._waiting, None)) is None:
                raise Inconvertible(
                    "its Machine is needed for the new description, and none that was given has its "
                    "name and settings. Pass the member's --config, or --machine MODULE:CLASS"
                )
            if (runner := runner_of(machine)) is not None:
                self._known.setdefault(bytes(machine.signature()), runner.definition)
        return self._known[signature]


def convert_backups(
    paths: Sequence[Path],
    target: str | Path,
    prefixes: Sequence[str] = (),
    progress: ProgressTracker = no_progress,
    machines: Iterable[AnyMachine] = (),
) -> Conversion:
    """Write one backup with the newest log of each group in some backups of mosaik 0.12.0. Blocks.

    ``target`` is a new file, or a directory in which to create one. It is encrypted if a key is in use.
    ``prefixes`` select groups by their hex ids. By default, those are all that have been bootstrapped.
    ``machines`` must include the unchanged `Machine` of each group that has one. It is read only as far as
    needed.

    Raises:
        ConfigError: The backups may lack acknowledged commands of a group.
        StorageMismatch: A log cannot be converted exactly.
        StorageError: A backup is corrupt, or a file cannot be read or written.
    """
    first = OldBackup(paths[0]).header
    require_new(path := backup_path(target, first.peer))
    with progress("checking the backups", None) as advance:
        known, copies = _survey(paths, advance)
    groups = [group for prefix in prefixes for group in select_groups([*copies], prefix)]
    chosen = {group: choose_copy(copies[group]) for group in groups or copies}
    if not chosen:
        raise ConfigError("these backups hold no bootstrapped group; back up the other members")
    find = _Definitions(machines).find
    total = sum(each.header.count for each in chosen.values())
    logs: dict[bytes, ConvertedLog] = {}
    with progress("converting", total) as advance:
        for source, pieces in _read_chosen(chosen, advance):
            group = source.header.identity.group
            key_floor = max(each.header.key_floor for each in copies[group])
            logs[group] = _measure(source, pieces, key_floor, find)
    # A restore keeps its node from starting the known groups empty.
    header = BackupHeader.now(first.url, first.peer, hot=False, groups=known)
    with progress("writing", total) as advance:
        frames = encrypt_backup(keys_in_use().keys, _frames(header, logs, advance, find))
        size = run_blocking(lambda: write_backup(path, frames))
    return Conversion(path, size, [*logs.values()], sorted(known - logs.keys()))


def _survey(
    paths: Sequence[Path], advance: ProgressCallback
) -> tuple[set[bytes], dict[bytes, list[LogCopy]]]:
    """Verify the backups. Return all groups of their nodes, and the copies of each log that is not empty."""
    known: set[bytes] = set()
    copies: dict[bytes, list[LogCopy]] = {}
    for path in paths:
        backup = OldBackup(path)
        warn_if_unencrypted(path)
        known.update(backup.header.groups)
        for header, pieces in backup.logs():
            known.add(group := header.identity.group)
            configuration, end = _read_to_end(header, _counted(pieces, advance))
            if header.hard_state.bootstrapped:
                copy = LogCopy(
                    path, backup.header.hot, backup.header.made_ms, header, configuration, end
                )
                copies.setdefault(group, []).append(copy)
    return known, copies


def _read_to_end(header: OldLogHeader, pieces: LogPieces) -> tuple[Configuration, Moment]:
    """Return a log's newest configuration, and the moment of its last entry."""
    metadata = header.snapshot.metadata if header.snapshot is not None else SnapshotMetadata()
    newest = metadata.configs[-1][1] if metadata.configs else Configuration()
    time_ms = metadata.time_ms
    for piece in pieces:
        for entry in piece if isinstance(piece, list) else ():
            time_ms = entry.time_ms
            if entry.kind is EntryKind.CONFIG:
                newest = read_configuration(entry.payload)
    return newest, Moment(header.last_id.index, time_ms)


def _counted(pieces: LogPieces, advance: ProgressCallback) -> LogPieces:
    for piece in pieces:
        advance(len(piece) if isinstance(piece, list) else 0)
        yield piece


def _read_chosen(
    chosen: Mapping[bytes, LogCopy], advance: ProgressCallback
) -> Iterator[tuple[LogCopy, LogPieces]]:
    """Yield the chosen logs with their pieces. It reads each file once, however many groups it has."""
    for path in dict.fromkeys(each.path for each in chosen.values()):
        for header, pieces in OldBackup(path).logs():
            if (copy := chosen.get(header.identity.group)) is not None and copy.path == path:
                yield copy, _counted(pieces, advance)


def _measure(
    source: LogCopy, pieces: LogPieces, key_floor: int, find: FindDefinition
) -> ConvertedLog:
    """Convert a log, and keep only its header."""
    with _refusing(source):
        converter = LogConverter(source.header, find)
        for _ in converter.convert(pieces):
            pass
    header = replace(converter.header(), key_floor=key_floor)
    return ConvertedLog(header, source, converter.replays_resealed, converter.keys.limits.count)


async def _frames(
    header: BackupHeader,
    logs: Mapping[bytes, ConvertedLog],
    advance: ProgressCallback,
    find: FindDefinition,
) -> AsyncGenerator[bytes, None]:
    encoder = BackupEncoder()
    yield encoder.start(header)
    for source, pieces in _read_chosen({key: it.source for key, it in logs.items()}, advance):
        converted = LogConverter(source.header, find).convert(pieces)
        for frame in encoder.frames(logs[source.header.identity.group].header, converted):
            yield frame
    yield encoder.finish()


@contextmanager
def _refusing(source: LogCopy) -> Generator[None]:
    """Turn a refusal into an error that names the log."""
    name = f"the log of group {short(source.header.identity.group)} in {source.path}"
    try:
        yield
    except Inconvertible as refusal:
        raise StorageMismatch(f"{name} cannot be converted: {refusal}") from None
    except (msgspec.MsgspecError, LookupError, RecursionError, TypeError, ValueError) as error:
        raise StorageMismatch(
            f"{name} is not as mosaik 0.12.0 writes it: {error!s:.200}. Under 0.12.0, run `mosaik "
            "snapshot`, and back up again"
        ) from error
