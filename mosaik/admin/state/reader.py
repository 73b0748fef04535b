"""`StateReader`: the state and the history of a `Machine` in a backup."""

import os
from collections.abc import Generator, Iterable
from contextlib import closing
from datetime import datetime
from itertools import chain
from pathlib import Path
from typing import Any, Final, cast

from mosaik._system.fs import is_dir
from mosaik.admin.backup_set import check_backups
from mosaik.admin.inspect import select_groups
from mosaik.admin.progress import ProgressTracker, no_progress
from mosaik.admin.state.changes import RowChange, Wanted, apply_and_compare
from mosaik.admin.state.replay import Replay, effects_of, no_rows_error
from mosaik.admin.state.state import State
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError
from mosaik.machines.machine.inspection.attributes import Attributes, unknown_attribute
from mosaik.machines.machine.inspection.text import key_matcher
from mosaik.machines.machine.rows.store import Rows
from mosaik.primitives.encryption import EncryptionKey, keys_in_use, using_keys
from mosaik.primitives.entry import Entry
from mosaik.primitives.ids import Digest
from mosaik.primitives.machine_spec import machine_spec_of
from mosaik.storage.backup.checked import BackupContents, LogReader, check_backup
from mosaik.storage.backup.clock_offset import require_real_time
from mosaik.storage.backup.point import Moment, parse_point, require_retained


class StateReader:
    """Reads a backup of a `Machine`. It imports no class of the application, and changes no file.

    The constructor verifies the whole backup. It blocks, and so do the methods.

    Args:
        backup: The backup's file, or a directory with one ``*.backup`` file for each group.
        group: The group's id, or a prefix of it in hex. Needed only if the backup holds several groups.
        encryption_key: The key of an encrypted backup.
        progress: Called with the label of each phase, and its number of entries or None. It returns a
            context manager, whose value is called with the entries read since the previous call.

    Attributes:
        first_index: The lowest index whose state the backup holds. Its history starts after it.
        last_index: The highest such index.
        is_committed: False for the backup of a stopped node, whose last entries may never have committed.

    Raises:
        StorageUnavailable: The file cannot be read, or is no backup.
        StorageMismatch: The backup's key is missing, or this release does not read its format.
        CorruptEntry: The backup is corrupt or truncated.
        ConfigError: ``group`` does not select exactly one group, or a directory holds no backup, or two
            of one group.
    """

    def __init__(
        self,
        backup: str | os.PathLike[str],
        *,
        group: Digest | str = "",
        encryption_key: EncryptionKey | None = None,
        progress: ProgressTracker = no_progress,
    ) -> None:
        self._progress = progress
        contents = self._check(Path(backup), encryption_key)
        self._log = _select(contents.readers, group.hex() if isinstance(group, bytes) else group)
        snapshot = self._log.header.snapshot
        self.first_index: Final[int] = snapshot.last_included.index if snapshot else 1
        self.last_index: Final[int] = self._log.header.last_id.index
        self.is_committed: Final[bool] = contents.header.hot
        self._current_ms = contents.header.current_ms
        self._clock_offset_ms = contents.clock_offset_ms

    def _check(self, backup: Path, key: EncryptionKey | None) -> BackupContents:
        if not isinstance(cast("object", key), EncryptionKey | None):
            raise ConfigError("encryption_key takes a key, such as EncryptionKey.from_file(path)")
        keys = (key,) if key else keys_in_use().keys
        with using_keys(keys), self._progress("checking the backup", None) as advance:
            if is_dir(backup):
                return check_backups([backup], advance)
            return check_backup(backup, advance)

    def state(self, at: int | datetime | str | None = None) -> State:
        """Return the newest state, or an earlier one.

        Args:
            at: A log index, a time with a time zone, or the text of either. The state includes the
                entries up to and at that point.

        Raises:
            NotRetained: The backup does not reach that point. The error has the range that it holds.
                Also for a time, if the backup shows that log time was far from the clocks.
            GroupMismatch: The group's state machine is no `Machine`.
            ConfigError: ``at`` is invalid.
        """
        point = self.last_index if at is None else parse_point(at)
        replay = self._restore()
        first = last = replay.moment
        with closing(self._entries(replay)) as entries:
            for entry in entries:
                last = Moment(entry.index, entry.time_ms)
                first = first if first.index else last
                if not last.is_after(point):
                    replay.apply(entry, effects_of(entry))
        require_real_time(point, self._clock_offset_ms, first, last)
        require_retained(point, first, last, self._current_ms)
        if replay.moment == last and not replay.attributes.names():
            raise no_rows_error()
        return replay.state()

    def history(self, attribute: str, key: Any = ...) -> Generator[RowChange]:
        """Yield each change of an attribute's rows, oldest first.

        Args:
            attribute: The name of an attribute, which may have been renamed or retired since.
            key: Only the row with this key, as for `State.rows`. While the attribute is one row, all
                its changes are yielded.

        Raises:
            ConfigError: The machine had no such attribute at any point in the backup.
            GroupMismatch: The group's state machine is no `Machine`.
        """
        replay = self._restore()
        known = self._names_from(replay)
        if attribute not in (*known, *known.values()):
            raise unknown_attribute(attribute, known) if known else no_rows_error()
        wanted = Wanted(known.get(attribute, attribute), None if key is ... else key_matcher(key))
        with closing(self._entries(replay)) as entries:
            for entry in entries:
                yield from apply_and_compare(replay, entry, wanted)

    def _names_from(self, replay: Replay) -> dict[str, str]:
        """Return a mapping from each name that an attribute has had in the backup to its stored name.

        If several attributes have had the same name, the one that had it last is returned.
        """
        names = replay.attributes.names()
        with closing(self._log.read_entries()) as runs:
            for entry in chain.from_iterable(runs):
                if entry.index > replay.moment.index and (spec := machine_spec_of(entry)):
                    names |= Attributes(Rows(), spec).names()
        return names

    def _restore(self) -> Replay:
        chunks = self._log.read_chunks()
        with self._progress("loading the snapshot", None), closing(chunks):
            return Replay(self._log.header.snapshot, chunks)

    def _entries(self, replay: Replay) -> Generator[Entry[Any]]:
        covered = replay.moment.index
        runs = self._log.read_entries()
        with self._progress("reading the log", self._log.header.count) as advance, closing(runs):
            for run in runs:
                yield from (entry for entry in run if entry.index > covered)
                advance(len(run))


class CheckedStateReader(StateReader):
    """A `StateReader` for one group of a backup that was verified already, such as a continuous one."""

    def __init__(self, contents: BackupContents, progress: ProgressTracker = no_progress) -> None:
        self._contents = contents
        super().__init__("", progress=progress)

    def _check(self, backup: Path, key: EncryptionKey | None) -> BackupContents:
        return self._contents


def _select(logs: Iterable[LogReader], prefix: str) -> LogReader:
    by_group = {log.group: log for log in logs}
    if len(by_group) > 1 and not prefix:
        raise ConfigError(
            f"the backup holds several groups: {', '.join(map(short, by_group))}; select one with "
            "--group (group= in Python)"
        )
    return by_group[select_groups([*by_group], prefix)[0]]
