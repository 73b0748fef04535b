"""The indices of a log's control entries, such as member lists, kept so that the log need not be scanned.

The *control entries* are the configurations (member lists), ``BOOTSTRAPPED`` (which creates the cluster), the
first command, and ``ABANDON`` (which dissolves the cluster). They take effect when they are appended and lose
it when they are truncated. Their indices are stored with the term and the vote, in the hard state. Opening a
log of any length therefore reads two configuration entries and scans nothing.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from mosaik.errors import CodecError, InternalError
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import HardState, SnapshotMetadata
from mosaik.primitives.machine_spec import machine_spec_of
from mosaik.primitives.membership import Configuration, configuration_codec


class SummaryIndices(NamedTuple):
    """The log indices of the control entries, as they are stored in a `HardState`; 0 means none."""

    configs: tuple[int, ...] = ()
    bootstrapped: int = 0
    first_command: int = 0
    abandon: int = 0


class LogSummary:
    """The indices of the control entries; 0 means that there is none. Owned by `Core`.

    `bootstrapped`, `first_command` and `abandon` locate those entries.

    `configs` has the two newest durable configurations and all that are not durable yet, oldest first.
    `corrupt` has the control entries among the unreadable entries at the end of the log. They are not in
    effect, but the hard state keeps their indices. Otherwise the next start would assume that the older
    voters were the ones to commit those entries.
    """

    def __init__(self) -> None:
        self.configs: list[tuple[int, Configuration]] = []
        self.bootstrapped = 0
        self.first_command = 0
        self.abandon = 0
        self.corrupt = SummaryIndices()

    @classmethod
    def recover(
        cls, hard: HardState, configurations: Sequence[tuple[int, Configuration]], last_index: int
    ) -> LogSummary:
        """Return the summary of a store whose last readable entry is at ``last_index``."""
        summary = cls()
        summary.configs = sorted(configurations, key=lambda pair: pair[0])
        summary.bootstrapped = _up_to(last_index, hard.bootstrapped)
        summary.first_command = _up_to(last_index, hard.first_command)
        summary.abandon = _up_to(last_index, hard.abandon)
        summary.corrupt = SummaryIndices(
            configs=tuple(index for index in hard.configs if index > last_index),
            bootstrapped=_after(last_index, hard.bootstrapped),
            first_command=_after(last_index, hard.first_command),
            abandon=_after(last_index, hard.abandon),
        )
        return summary

    def forget_corrupt(self) -> None:
        """Forget the control entries in an unreadable end of the log, which was repaired or discarded."""
        self.corrupt = SummaryIndices()

    @property
    def configuration(self) -> Configuration:
        return self.configs[-1][1] if self.configs else Configuration()

    @property
    def config_index(self) -> int:
        return self.configs[-1][0] if self.configs else 0

    @property
    def previous_configuration(self) -> Configuration:
        """The configuration before the newest one; empty if there is none."""
        return self.configs[-2][1] if len(self.configs) > 1 else Configuration()

    def record(self, entry: Entry[Any], stable: int) -> bool:
        """Record an appended entry. Return True if it changed the summary."""
        if entry.kind is EntryKind.COMMAND:
            if self.first_command:
                return False
            self.first_command = entry.index
        elif entry.kind is EntryKind.CONFIG:
            durable = [pair for pair in self.configs if pair[0] <= stable][-2:]
            unstable = [pair for pair in self.configs if pair[0] > stable]
            self.configs = [*durable, *unstable, (entry.index, _decode(entry))]
        elif entry.kind is EntryKind.BOOTSTRAPPED:
            self.bootstrapped = entry.index
        elif entry.kind is EntryKind.ABANDON:
            self.abandon = entry.index
        else:
            return False
        return True

    def truncate(self, at: int) -> None:
        while len(self.configs) > 1 and self.configs[-1][0] >= at:
            self.configs.pop()
        self.bootstrapped = _up_to(at - 1, self.bootstrapped)
        self.first_command = _up_to(at - 1, self.first_command)
        self.abandon = _up_to(at - 1, self.abandon)

    def install(self, metadata: SnapshotMetadata) -> None:
        """Take the control entries from a snapshot that replaces the whole log."""
        self.configs = list(metadata.configs)
        self.bootstrapped = metadata.bootstrapped
        self.first_command = metadata.first_command
        self.abandon = metadata.abandon

    def agrees_with(self, metadata: SnapshotMetadata, index: int) -> bool:
        """Return True if a snapshot's ``metadata`` has all this log's control entries up to ``index``."""
        configs = [pair for pair in self.configs if pair[0] <= index][-2:]
        return (
            bool(metadata.configs)
            and all(pair in metadata.configs for pair in configs)
            and metadata.bootstrapped == _up_to(index, self.bootstrapped)
            and metadata.first_command == _up_to(index, self.first_command)
            and metadata.abandon == _up_to(index, self.abandon)
        )

    def indices_to_persist(self, written: int) -> SummaryIndices:
        """Return the control entries' indices to store with a log that is readable up to ``written``."""

        def choose(index: int, corrupt_index: int) -> int:
            return _up_to(written, index) or _after(written, corrupt_index)

        corrupt = self.corrupt
        readable = [index for index, _ in self.configs if index <= written][-2:]
        return SummaryIndices(
            configs=(*readable, *[index for index in corrupt.configs if index > written]),
            bootstrapped=choose(self.bootstrapped, corrupt.bootstrapped),
            first_command=choose(self.first_command, corrupt.first_command),
            abandon=choose(self.abandon, corrupt.abandon),
        )


def advance_metadata(metadata: SnapshotMetadata, entry: Entry[Any]) -> SnapshotMetadata:
    """Return the metadata of a snapshot that includes one more entry.

    No-ops and all commands but the first change nothing, and may be skipped. The caller sets `cluster_id`
    and `time_ms`.
    """
    if entry.kind is EntryKind.COMMAND and not metadata.first_command:
        return replace(metadata, first_command=entry.index)
    if entry.kind is EntryKind.CONFIG:
        return replace(metadata, configs=(*metadata.configs[-1:], (entry.index, _decode(entry))))
    spec = machine_spec_of(entry)
    if spec is not None and spec.version >= metadata.machine.version:
        metadata = replace(metadata, machine=spec)
    if entry.kind is EntryKind.BOOTSTRAPPED:
        return replace(metadata, bootstrapped=entry.index)
    if entry.kind is EntryKind.ABANDON:
        return replace(metadata, abandon=entry.index)
    return metadata


def starts_cluster(metadata: SnapshotMetadata, index: int) -> bool:
    """Return True if the entry at ``index`` is the first one that a newly created cluster appended.

    ``metadata`` describes the log before that entry.

    Such an entry follows the member list with which the cluster was bootstrapped, or forced by a recovery.
    The cluster's first leader appended it, so it is no command, and its log time is when the cluster began to
    run.
    """
    if not metadata.configs or metadata.configs[-1][0] != index - 1:
        return False
    # Any other change keeps a member that joined earlier.
    return index == 2 or all(each.joined == index - 1 for each in metadata.configs[-1][1].members)


def _up_to(limit: int, index: int) -> int:
    return index if index <= limit else 0


def _after(limit: int, index: int) -> int:
    return index if index > limit else 0


def _decode(entry: Entry[Any]) -> Configuration:
    try:
        return configuration_codec.decode(entry.payload)
    except CodecError as error:
        raise InternalError(f"{entry} has a valid checksum but no valid configuration") from error
