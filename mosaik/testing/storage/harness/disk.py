"""What a disk may hold after the power failed.

Theory of operation
-------------------
A file is what is *durable* of it and the changes since, in order, each of them *pending* until a sync of
that file completes. A directory is the same, with names for bytes: a file that was made, renamed or removed
is so for certain once its directory was synced. A sync covers the changes that had returned before it
began. A sync that *failed* leaves changes *doubtful*: the kernel marks their pages clean, so that no later
sync writes them, and whether they ever reach the disk nobody knows. Names are merely pending then: they are
in the file system's journal, which stops for good when a write to it fails (``jbd2_journal_abort``), so that
a later sync either writes them or fails as well.

A `Moment` is the disk at one time; with any choice of what was not durable then it gives a `Tree` that a
machine may find when it starts again. Some choices no file system makes, and they are left out: names in one
directory change in order; nothing is there of a file's changes after a cut that is not; and a file grows
from its front, so that bytes appended later are not there without those before them. The last of these
does not hold where a file system writes the length before the bytes: see ``holes``. A write is torn at
multiples of 512 bytes of the file.

`mosaik.testing.storage.harness.replay` makes the changes out of system calls.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import Enum, auto
from functools import cached_property
from itertools import pairwise
from pathlib import PurePosixPath
from typing import Final, NamedTuple

__all__ = ["SECTOR", "CrashPoint", "DiskChange", "DiskModel", "FileTree", "Inode", "SyncState"]

SECTOR: Final = 512
#: Paths below the root, and what is there: a file's bytes, or None for a directory.
FileTree = Mapping[str, bytes | None]


class SyncState(Enum):
    """Whether a change is on the disk."""

    DURABLE = auto()
    PENDING = auto()
    DOUBTFUL = auto()


class DiskChange(NamedTuple):
    """One change of a file or of directories.

    Attributes:
        number: in the order of all changes.
        nodes: what it changes.
        call: what made it, for people.
        at, data: of a write.
        size: what a file is cut or lengthened to; None for any other change.
        names: of a change of directories: directory, name, and the node that it then names, if any.
        grows: a write that made the file longer.
    """

    number: int
    nodes: tuple[int, ...]
    call: str
    at: int = 0
    data: bytes = b""
    size: int | None = None
    names: tuple[tuple[int, str, int | None], ...] = ()
    grows: bool = False

    @property
    def is_barrier(self) -> bool:
        """Whether later changes of the same nodes are never there without it."""
        return self.size is not None or bool(self.names)

    @property
    def sectors(self) -> list[tuple[int, int]]:
        """A write's parts that reach the disk each by itself: start and end in its data."""
        end = self.at + len(self.data)
        first = (self.at // SECTOR + 1) * SECTOR
        cuts = [self.at, *range(first, end, SECTOR), end]
        return [(start - self.at, stop - self.at) for start, stop in pairwise(cuts)]


class _TrackedChange(NamedTuple):
    """A change, whether it is on the disk, and when the call that made it returned."""

    change: DiskChange
    state: SyncState
    ended: int


class Inode:
    """A file or directory: what is durable of it, and the changes since.

    Attributes:
        size: of the file as everybody sees it.
        mapped: somebody writes to it where that cannot be seen.
        synced: it is synced now and then, so what it holds matters.
    """

    def __init__(self, number: int, *, directory: bool) -> None:
        self.number: Final = number
        self.directory: Final = directory
        self.content = b""
        self.names: dict[str, int] = {}
        self.changes: list[_TrackedChange] = []
        self.size = 0
        self.mapped = False
        self.synced = directory

    def set_state(self, numbers: Collection[int], state: SyncState) -> None:
        """Says what has become of changes; durable ones at the front become part of what is there."""
        self.changes = [
            tracked._replace(state=state) if tracked.change.number in numbers else tracked
            for tracked in self.changes
        ]
        done = 0
        while done < len(self.changes) and self.changes[done].state is SyncState.DURABLE:
            done += 1
        front = [tracked.change for tracked in self.changes[:done]]
        if self.directory:
            self.names = _apply_name_changes(self.number, self.names, front)
        else:
            self.content = _apply_writes(self.content, front, {})
        del self.changes[:done]

    def entries(self) -> dict[str, int]:
        """What the directory names, as everybody sees it."""
        return _apply_name_changes(
            self.number, self.names, [tracked.change for tracked in self.changes]
        )


def _apply_name_changes(
    directory: int, names: Mapping[str, int], changes: Iterable[DiskChange]
) -> dict[str, int]:
    result = dict(names)
    for change in changes:
        for where, name, target in change.names:
            if where != directory:
                continue
            result.pop(name, None)
            if target is not None:
                result[name] = target
    return result


def _apply_writes(
    base: bytes,
    changes: Sequence[DiskChange],
    torn: Mapping[int, Collection[int]],
    *,
    holes: bool = False,
) -> bytes:
    if not changes:
        return base
    result = bytearray(base)
    for change in changes:
        if change.size is not None:
            del result[change.size :]
            result.extend(bytes(change.size - len(result)))
            continue
        kept = torn.get(change.number)
        for number, (start, end) in enumerate(change.sectors):
            if kept is None or number in kept:
                at = change.at + start
                result.extend(bytes(max(0, at - len(result))))
                result[at : change.at + end] = change.data[start:end]
        if holes:  # the length was there first
            result.extend(bytes(max(0, change.at + len(change.data) - len(result))))
    return bytes(result)


class _InodeSnapshot(NamedTuple):
    """A node as it was at a moment."""

    node: Inode
    content: bytes
    names: Mapping[str, int]
    changes: Sequence[_TrackedChange]


class CrashPoint:
    """The disk as it may be found if the power fails just now.

    Attributes:
        acknowledged: the last step whose acknowledgement had been given; -1 before the store was open.
        before: what was about to happen.
        said: the answer that was given just before, if one was.
    """

    def __init__(
        self, nodes: Sequence[Inode], acknowledged: int, before: str, reply: str = ""
    ) -> None:
        self.acknowledged: Final = acknowledged
        self.before: Final = before
        self.reply: Final = reply
        self._nodes: Final = [
            _InodeSnapshot(n, n.content, n.names, tuple(n.changes)) for n in nodes
        ]
        undurable = {
            tracked.change.number: tracked
            for snapshot in self._nodes
            for tracked in snapshot.changes
            if tracked.state is not SyncState.DURABLE
        }
        self._undurable: Final = [undurable[number] for number in sorted(undurable)]

    @cached_property
    def unsynced(self) -> list[DiskChange]:
        """The changes that need not be there, of files that are synced now and then."""
        return [
            tracked.change for tracked in self._undurable if self._is_in_synced_file(tracked.change)
        ]

    @cached_property
    def never_synced(self) -> list[DiskChange]:
        """The same of files that are never synced; what they hold should matter to nobody."""
        return [
            tracked.change
            for tracked in self._undurable
            if not self._is_in_synced_file(tracked.change)
        ]

    def _is_in_synced_file(self, change: DiskChange) -> bool:
        # Asked late: whether a file is ever synced is known at the end.
        return any(self._nodes[number].node.synced for number in change.nodes)

    def feasible_subset(self, chosen: Collection[int], *, holes: bool = False) -> frozenset[int]:
        """Those of the chosen changes that a file system may have written without the others.

        Args:
            holes: bytes may be there without others that were appended before them.
        """
        blocked: set[int] = set()
        not_grown: set[int] = set()
        kept: set[int] = set()
        for change, state, _ in self._undurable:
            is_blocked = not blocked.isdisjoint(change.nodes)
            if change.grows and not holes:
                is_blocked = is_blocked or not not_grown.isdisjoint(change.nodes)
            if change.number in chosen and not is_blocked:
                kept.add(change.number)
            elif state is SyncState.PENDING and change.is_barrier:
                blocked.update(change.nodes)
            elif state is SyncState.PENDING and change.grows:
                not_grown.update(change.nodes)
        return frozenset(kept)

    def is_durable_path(self, path: str) -> bool:
        """Whether a path names after any crash what it names now."""
        number: int | None = 0
        for name in PurePosixPath(path).parts:
            if number is None:
                return False
            snapshot = self._nodes[number]
            durable = [m.change for m in snapshot.changes if m.state is SyncState.DURABLE]
            number = _apply_name_changes(number, snapshot.names, durable).get(name)
            every = [tracked.change for tracked in snapshot.changes]
            if number != _apply_name_changes(snapshot.node.number, snapshot.names, every).get(name):
                return False
        return number is not None

    def tree(
        self,
        kept: Collection[int],
        torn: Mapping[int, Collection[int]] | None = None,
        *,
        holes: bool = False,
    ) -> FileTree:
        """All files, if of the changes in doubt these reached the disk.

        Args:
            torn: of which of them only these sectors did.
            holes: a file is as long as such a write made it, whatever is there of the write.
        """
        result: dict[str, bytes | None] = {}

        def walk(number: int, path: str) -> None:
            snapshot = self._nodes[number]
            present = [
                tracked.change
                for tracked in snapshot.changes
                if tracked.state is SyncState.DURABLE or tracked.change.number in kept
            ]
            if not snapshot.node.directory:
                result[path] = _apply_writes(snapshot.content, present, torn or {}, holes=holes)
                return
            if path:
                result[path] = None
            for name, target in _apply_name_changes(number, snapshot.names, present).items():
                walk(target, f"{path}/{name}" if path else name)

        walk(0, "")
        return result


class DiskModel:
    """Files below a directory that was empty, and all that happened to them.

    Attributes:
        acknowledged: see `Moment`.
        moments: those that were noted, in their order.
    """

    def __init__(self) -> None:
        self._nodes = [Inode(0, directory=True)]
        self._numbers = 0
        self.acknowledged = -1
        self.points: list[CrashPoint] = []

    def add_crash_point(self, before: str, reply: str = "") -> CrashPoint:
        """Keeps the disk as it is now."""
        point = CrashPoint(self._nodes, self.acknowledged, before, reply)
        self.points.append(point)
        return point

    @property
    def nodes(self) -> Sequence[Inode]:
        """Every file and directory that there ever was."""
        return self._nodes

    def find(self, path: str) -> Inode | None:
        """What has this path below the root, as everybody sees it."""
        node = self._nodes[0]
        for name in PurePosixPath(path).parts:
            number = node.entries().get(name)
            if number is None:
                return None
            node = self._nodes[number]
        return node

    def make(self, path: str, call: str, ended: int, *, directory: bool) -> Inode:
        """A file or directory is made."""
        node = Inode(len(self._nodes), directory=directory)
        self._nodes.append(node)
        self.name([(path, node.number)], call, ended)
        return node

    def name(self, names: Sequence[tuple[str, int | None]], call: str, ended: int) -> None:
        """Paths are given to nodes, or to none, all at once.

        Raises:
            KeyError: a directory on the way is not known.
        """
        changed: list[tuple[int, str, int | None]] = []
        for path, target in names:
            parent = self.find(str(PurePosixPath(path).parent))
            if parent is None:
                raise KeyError(path)
            changed.append((parent.number, PurePosixPath(path).name, target))
        nodes = tuple(dict.fromkeys(number for number, _, _ in changed))
        self._add(DiskChange(self._numbers, nodes, call, names=tuple(changed)), ended)

    def write(self, node: Inode, at: int, data: bytes, call: str, ended: int) -> DiskChange:
        """Bytes are written to a file."""
        grows = at + len(data) > node.size
        node.size = max(node.size, at + len(data))
        change = DiskChange(self._numbers, (node.number,), call, at, data, grows=grows)
        self._add(change, ended)
        return change

    def resize(self, node: Inode, size: int, call: str, ended: int) -> None:
        """A file is cut, or lengthened with zeros."""
        if size != node.size:
            node.size = size
            self._add(DiskChange(self._numbers, (node.number,), call, size=size), ended)

    def _add(self, change: DiskChange, ended: int) -> None:
        self._numbers += 1
        for number in change.nodes:
            self._nodes[number].changes.append(_TrackedChange(change, SyncState.PENDING, ended))

    def sync(self, synced: Sequence[Inode], began: int, state: SyncState) -> None:
        """A sync of files or directories has completed, or failed.

        Args:
            began: only what had returned before is covered.
        """
        done = {
            tracked.change.number
            for node in synced
            if not (node.directory and state is SyncState.DOUBTFUL)
            for tracked in node.changes
            if tracked.state is SyncState.PENDING and tracked.ended < began
        }
        self.set_state(done, state)
        for node in synced:
            node.synced = True

    def set_state(self, numbers: Collection[int], state: SyncState) -> None:
        """Says what has become of changes."""
        for node in self._nodes:  # a rename is in two directories
            if any(tracked.change.number in numbers for tracked in node.changes):
                node.set_state(numbers, state)
