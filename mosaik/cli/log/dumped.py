"""The logs that ``mosaik log dump`` prints, from a store or a backup, and the rows that entries change."""

import os
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from mosaik.admin.node_store import node_store_url
from mosaik.admin.snapshots import SnapshotFiles
from mosaik.admin.state.changes import RowChange, apply_and_compare
from mosaik.admin.state.replay import Replay, effects_of
from mosaik.admin.verify import PrunedRange, dump_log
from mosaik.cli.options import is_backup_file
from mosaik.cli.output import format_error, print_warning
from mosaik.errors import CodecError, ConfigError, CorruptEntry, MosaikError
from mosaik.machines.machine.inspection.attributes import Attributes
from mosaik.machines.machine.rows.store import Rows
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.primitives.machine_spec import MachineSpec, machine_spec_of
from mosaik.primitives.session_header import split_effects
from mosaik.storage.backup.checked import LogReader, check_backup
from mosaik.storage.framework.maintenance import inspect_log, list_groups
from mosaik.storage.framework.verify import Finding
from mosaik.storage.offline import open_offline
from mosaik.storage.registry import list_backends

Item = Entry[Any] | Finding | PrunedRange
#: Without a machine spec, a member of an enum is read as a record with one field.
UNRECORDED: Final = Attributes(Rows(), MachineSpec())


class DumpedLog(NamedTuple):
    """A log for ``mosaik log dump`` to print.

    ``read`` yields the entries between a first and a last index. If the start of the log was pruned, ``base``
    is the snapshot that replaces it, and ``read_base`` yields that snapshot's bytes.
    """

    read: Callable[[int | None, int | None], Iterator[Item]]
    base: SnapshotRef | None
    read_base: Callable[[SnapshotRef], Iterable[bytes]]


@contextmanager
def open_logs(
    source: str, data_dir: Path | None, snapshots: str | None
) -> Generator[dict[bytes, Callable[[], DumpedLog]]]:
    """Open a backup file or a store, and yield a dict from each group id to a function that opens its log."""
    if is_backup_file(source):
        yield {log.group: partial(_in_backup, log) for log in check_backup(Path(source)).readers}
        return
    if _is_missing_file(source):
        raise ConfigError(f"{source} does not exist; name a backup file or the URL of a store")
    with open_offline(node_store_url(source, data_dir), data_dir=data_dir) as store:
        files = SnapshotFiles(source, data_dir, snapshots, store.shared.keys)

        def in_store(group: bytes) -> DumpedLog:
            log = inspect_log(store.shared, group).log
            base = log.snapshot if log.last_pruned.index else None
            read_base = partial(files.read_chunks, log.identity)
            return DumpedLog(partial(dump_log, store, group), base, read_base)

        yield {group: partial(in_store, group) for group in list_groups(store.shared)}


def _is_missing_file(source: str) -> bool:
    looks_like_path = ":" not in source and "?" not in source and ("." in source or "/" in source)
    if not looks_like_path or os.path.exists(source):
        return False
    # The scheme of a plugin may contain a dot.
    return all(backend.scheme != source for backend in list_backends())


def _in_backup(reader: LogReader) -> DumpedLog:
    log = reader.header
    base = log.snapshot if log.last_pruned.index else None

    def read(first: int | None, last: int | None) -> Iterator[Item]:
        first = first or 1
        last = log.last_id.index if last is None else last
        if base is not None and first <= (pruned := min(last, log.last_pruned.index)):
            yield PrunedRange(first, pruned, base.name)
        for entry in chain.from_iterable(reader.read_entries()):
            if entry.index > last:
                return
            if entry.index >= first:
                yield entry

    def read_base(_: SnapshotRef) -> Iterator[bytes]:
        return reader.read_chunks()

    return DumpedLog(read, base, read_base)


class ChangedRows:
    """Replays the entries that ``mosaik log dump`` prints, to show the rows that they change.

    The state is built only once an entry needs it.
    """

    def __init__(self, log: DumpedLog) -> None:
        self._log = log
        self._covered = log.base.last_included.index if log.base else 0
        self._replay: Replay | None = None
        self._has_failed = False
        #: An entry that the snapshot covers is masked by the snapshot's spec.
        self._of_base = UNRECORDED
        with suppress(msgspec.MsgspecError):
            if log.base is not None:
                self._of_base = Attributes(Rows(), log.base.metadata.machine)

    @property
    def recorded(self) -> Attributes:
        """The `Attributes` that decode the last entry's call and result, and mask the secrets in them.

        They follow the schema that the log had recorded at that entry.
        """
        return self._replay.attributes if self._replay else self._of_base

    def of(self, entry: Entry[Any]) -> list[RowChange] | None:
        """Apply the next entry and return the rows that it changes, or None if their state is unknown."""
        if self._has_failed or entry.index <= self._covered:
            return None
        if self._replay is None and not _is_of_machine(entry):
            return None
        try:
            return [*apply_and_compare(self._replay_before(entry.index), entry)]
        except (
            MosaikError,
            msgspec.MsgspecError,
        ) as error:  # A damaged store must still be dumped.
            self._has_failed = True
            print_warning(f"no rows are shown from entry {entry.index} on: {format_error(error)}")
            return None

    def _replay_before(self, index: int) -> Replay:
        if self._replay is None:
            base = self._log.base
            self._replay = Replay(base, self._log.read_base(base) if base else ())
            for item in self._log.read(self._covered + 1, index - 1):
                if not isinstance(item, Entry):
                    break
                self._replay.apply(item, effects_of(item))
        if (missing := self._replay.moment.index + 1) != index:
            raise CorruptEntry(missing, "the later rows depend on it")
        return self._replay


def _is_of_machine(entry: Entry[Any]) -> bool:
    with suppress(CodecError):
        if entry.kind is EntryKind.COMMAND:
            return split_effects(entry.payload)[0] is not None
        if entry.kind is EntryKind.VERSION:
            spec = machine_spec_of(entry)
            return spec is not None and spec.is_of_machine
    return entry.kind is EntryKind.MIGRATION
