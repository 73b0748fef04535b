"""Moving whole logs: from one store into another, whatever backends they are on.

Theory of operation
-------------------
Everything goes through the contract, so any two backends will do. While a log is being written it is
*quarantined* under the replica id that it is to have: a node that is started on it by mistake takes no part
in anything. It stays so until everything that was written has been read back; one transaction then makes all
logs of the store live. So a transfer that was interrupted at any moment leaves a store that harms nobody,
and that is removed before the next attempt.

A copy keeps the log's store id: it *is* the same replica, in another place. Two places of one replica must
not run, for the one would answer for what only the other remembers.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import zip_longest
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from mosaik.admin.progress import ProgressTracker, log_warning, no_progress
from mosaik.errors import ConfigError, CorruptEntry, StorageError, StorageMismatch
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.ids import short
from mosaik.storage.contract import Capability, GroupLog, LogIdentity, Store
from mosaik.storage.offline import as_engine_store, open_offline, require_file_owner
from mosaik.storage.registry import open_storage

__all__ = [
    "CopyResult",
    "copy_store",
    "require_durable",
    "warn_if_incomplete",
    "LogHeader",
    "ProgressCallback",
    "activate_logs",
    "begin_log",
    "complete_log",
    "copy_log",
    "fill_log",
    "follow",
    "ignore_progress",
    "index_reporter",
    "intact_header",
    "read_entries",
    "read_header",
    "require_empty",
    "require_equal",
    "require_finished",
]

#: Sealed bytes that are read, and written in one transaction, at a time.
_SLICE: Final = 1 << 20
#: Called with the number of entries that were done since the last call.
ProgressCallback = Callable[[int], None]


def ignore_progress(_: int) -> None:
    """Discard progress reports."""


def index_reporter(start: int, report: ProgressCallback) -> Callable[[int], None]:
    """For what tells the index that it has reached, such as `Store.verify`."""

    def reached(index: int) -> None:
        nonlocal start
        report(index - start)
        start = index

    return reached


class LogHeader(msgspec.Struct, frozen=True, array_like=True):
    """All of a log but its entries.

    Attributes:
        identity: whose it is.
        hard_state: what its replica remembers.
        anchor, tail: where it begins and ends.
        term_starts: the first index of each run of equal terms, and the term.
        snapshot: the newest; the file that it names is not part of the store.
    """

    identity: LogIdentity
    hard_state: HardState
    last_pruned: LogId
    tail: LogId
    term_starts: tuple[tuple[int, int], ...] = ()
    snapshot: SnapshotRef | None = None

    @property
    def count(self) -> int:
        """How many entries there are."""
        return self.tail.index - self.last_pruned.index


def read_header(identity: LogIdentity, log: GroupLog[Any]) -> LogHeader:
    """All of an opened log but its entries.

    Raises:
        CorruptEntry: its end is suspect; what is carried elsewhere would forget that.
    """
    if log.suspect is not None:
        raise CorruptEntry(
            log.suspect.start,
            f"the entries {log.suspect} of group {short(identity.group)} are suspect, and a copy would "
            f"forget that; start the node, so that its peers supply them, and stop it again",
            url=log.store.describe().url,
        )
    return intact_header(identity, log)


def require_finished(heads: Sequence[LogHeader], url: str) -> None:
    """Refuses a store that a transfer has begun and never ended: its logs lack entries, and nobody was told.

    Raises:
        CorruptEntry: it is such a one.
    """
    begun = [
        head for head in heads if head.hard_state.quarantine and not head.hard_state.cluster_id
    ]
    # All logs are begun at first, and made live at once at the end.
    together = len(heads) > 1 and all(head.hard_state.quarantine for head in heads)
    unfinished = [head for head in begun if head.count or together]
    if unfinished:
        raise CorruptEntry(
            unfinished[0].tail.index + 1,
            f"the log of group {short(unfinished[0].identity.group)} was being written by `mosaik log copy` "
            "or `restore`, which did not come to its end; remove this store, and begin anew from what it was "
            "made of",
            url=url,
        )


def intact_header(identity: LogIdentity, log: GroupLog[Any]) -> LogHeader:
    """The same, up to where the log is good; it is forgotten what was damaged behind that."""
    return LogHeader(
        identity=identity,
        hard_state=log.hard_state,
        last_pruned=log.last_pruned,
        tail=log.last_id,
        term_starts=tuple((first, term) for first, term in log.term_starts),
        snapshot=log.snapshot,
    )


def read_entries(log: GroupLog[Any], head: LogHeader) -> Iterator[list[Entry[Any]]]:
    """The entries between a head's anchor and tail, each verified, in runs of about a megabyte.

    Raises:
        CorruptEntry: one is damaged or missing, or does not continue the one before it.
    """
    before = head.last_pruned
    while before.index < head.tail.index:
        run = log.get_range(before.index + 1, head.tail.index, limit=_SLICE)
        before = follow(before, run)
        yield run
    if before != head.tail:
        raise CorruptEntry(before.index, "it is not the entry with which the log ends")


def follow(before: LogId, run: list[Entry[Any]]) -> LogId:
    """Where a log ends that ended at ``before``, once this run was added.

    Raises:
        CorruptEntry: the run does not continue it.
    """
    first, last = (run[0], run[-1]) if run else (None, None)
    if first is None or last is None or first.index != before.index + 1:
        raise CorruptEntry(before.index + 1, "it is missing")
    if first.previous != before.checksum or first.term < before.term:
        raise CorruptEntry(first.index, "it does not continue the entry before it")
    return LogId(last.term, last.index, last.checksum)


def require_empty(store: Store) -> None:
    """Refuses a store that holds logs.

    Raises:
        StorageMismatch: it holds some.
    """
    if held := store.logs():
        named = ", ".join(short(identity.group) for identity in held)
        raise StorageMismatch(
            f"the destination holds logs already ({named}), and nothing is written over a log; name a new "
            f"place, or remove that store first",
            url=store.describe().url,
        )


def begin_log(store: Store, head: LogHeader) -> GroupLog[Any]:
    """Makes a log in a store that has none of this group, or begins it again, quarantined for now.

    Raises:
        StorageError: the store refuses it.
    """
    log = store.log(head.identity)
    hard = HardState(
        store=head.hard_state.store, incarnation=head.hard_state.incarnation, quarantine=True
    )
    log.write(WriteBatch(hard_state=hard, reset_to=head.last_pruned))
    return log


def fill_log(
    log: GroupLog[Any], runs: Iterable[list[Entry[Any]]], report: ProgressCallback | None = None
) -> None:
    """Adds entries to a log that was begun.

    Raises:
        StorageError: they do not continue it, or the store refuses them.
    """
    for run in runs:
        log.append(run)
        if report is not None:
            report(len(run))


def complete_log(log: GroupLog[Any], head: LogHeader) -> None:
    """Gives a log that has all its entries what its replica remembers; it is quarantined still.

    Raises:
        CorruptEntry: it has not.
    """
    if log.last_id != head.tail:
        raise CorruptEntry(log.last_id.index + 1, "it is missing in what was to be written")
    log.write(WriteBatch(hard_state=_quarantined(head).hard_state, snapshot=head.snapshot))


def activate_logs(store: Store, heads: Iterable[LogHeader]) -> None:
    """Ends the quarantine of complete logs, of all of them at once.

    Raises:
        StorageError: the store refuses it.
    """
    store.commit(
        [(store.log(head.identity), WriteBatch[Any](hard_state=head.hard_state)) for head in heads]
    )


def _quarantined(head: LogHeader) -> LogHeader:
    hard_state = msgspec.structs.replace(head.hard_state, quarantine=True)
    return msgspec.structs.replace(head, hard_state=hard_state)


def copy_log(
    source: Store,
    destination: Store,
    identity: LogIdentity,
    report: ProgressCallback | None = None,
) -> LogHeader:
    """Copies one log, with the replica that it is. The copy is quarantined until it is finished.

    Raises:
        CorruptEntry: an entry of the source is damaged.
        StorageError: the destination refuses it.
    """
    log = source.log(identity)
    head = read_header(identity, log)
    copy = begin_log(destination, head)
    fill_log(copy, read_entries(log, head), report)
    complete_log(copy, head)
    return head


def require_equal(
    source: Store,
    destination: Store,
    identity: LogIdentity,
    report: ProgressCallback | None = None,
) -> None:
    """Reads a log in both stores and compares everything: identity, hard state, and each entry's bytes.

    Only whether they are quarantined may differ, as it does before a copy is finished.

    Raises:
        StorageError: they differ; names the first difference.
    """
    logs = source.log(identity), destination.log(identity)
    if identity not in destination.logs():
        raise _difference(identity, "the group's parts are not the same", destination)
    heads = read_header(identity, logs[0]), read_header(identity, logs[1])
    for name in LogHeader.__struct_fields__:
        one, other = (getattr(_quarantined(head), name) for head in heads)
        if one != other:
            raise _difference(identity, f"{name} is {one} there and {other} here", destination)
    pairs = zip_longest(
        (entry for run in read_entries(logs[0], heads[0]) for entry in run),
        (entry for run in read_entries(logs[1], heads[1]) for entry in run),
    )
    done = 0
    for one, other in pairs:
        done += 1
        if one is None or other is None or one.sealed != other.sealed:
            where = heads[0].last_pruned.index + done
            raise _difference(identity, f"entry {where} is not the same", destination)
        if report is not None and done % 4096 == 0:
            report(4096)
    if report is not None:
        report(done % 4096)


def _difference(identity: LogIdentity, what: str, store: Store) -> StorageError:
    return StorageError(
        f"the copy of group {short(identity.group)} differs from its source: {what}; do not use it",
        url=store.describe().url,
    )


class CopyResult(NamedTuple):
    """The URLs of a copy's source and target, without passwords, and the logs that were copied."""

    source: str
    target: str
    logs: list[LogHeader]


def copy_store(
    source: str,
    target: str,
    *,
    data_dir: Path | None = None,
    progress: ProgressTracker = no_progress,
    warn: Callable[[str], None] = log_warning,
) -> CopyResult:
    """Copy all logs of a stopped node to an empty store, then read both stores and compare them.

    The copy is the same replica as the source. Run only one of the two.

    Args:
        source: The storage URL or backend name of the store to copy.
        target: The storage URL or backend name of the new store. The backends may differ.
        data_dir: The node's data directory. Required if the source is on a database server.
        progress: Receives the phases "copying" and "comparing".
        warn: Called with a message if a failure leaves an incomplete store behind.

    Raises:
        ConfigError: The source has no logs, or the target is the source or is not durable.
        StorageMismatch: The target already holds logs, or belongs to another node.
        CorruptEntry: The source is corrupt.
        StorageError: The target cannot be written, or differs from the source afterwards.
    """
    with open_offline(source, data_dir=data_dir) as old:
        source_url = old.describe().url
        if data_dir is None and _lacks_watermark(old):
            raise ConfigError(
                f"cannot tell whether {source_url} was rolled back without the watermark in the node's data "
                "directory; pass --data-dir"
            )
        # Read all headers first, to fail before the target is created.
        headers = [read_header(identity, old.log(identity)) for identity in old.logs()]
        if not headers:
            raise ConfigError(f"{source_url} holds no logs, so there is nothing to copy")
        require_finished(headers, source_url)
        total, peer = sum(header.count for header in headers), headers[0].identity.peer

        require_file_owner(target, data_dir=data_dir)
        with closing(open_storage(target, peer=peer, data_dir=data_dir)) as new:
            target_url = new.describe().url
            if new.key == old.key:
                raise ConfigError(f"{target_url} is the source itself; choose another target")
            require_durable(new)
            require_empty(new)
            with warn_if_incomplete(target_url, warn), progress("copying", total) as advance:
                # Quarantine all logs first: a node that finds no log for a group creates an empty one.
                for header in headers:
                    begin_log(new, header)
                for header in headers:
                    copy_log(old, new, header.identity, advance)

        # Reopen the target, to compare what a node will actually find.
        with (
            warn_if_incomplete(target_url, warn),
            closing(open_storage(target, peer=peer, data_dir=data_dir)) as new,
            progress("comparing", total) as advance,
        ):
            for header in headers:
                require_equal(old, new, header.identity, advance)
            activate_logs(new, headers)
    return CopyResult(source_url, target_url, headers)


def require_durable(store: Store) -> None:
    """Reject a target store that does not outlive this process.

    Raises:
        ConfigError: The store is volatile.
    """
    description = store.describe()
    if Capability.KILL_SAFE not in description.capabilities:
        raise ConfigError(
            f"{description.url} does not outlive this process; choose a durable store"
        )


@contextmanager
def warn_if_incomplete(url: str, warn: Callable[[str], None]) -> Generator[None]:
    """Warn that a store is incomplete if the block that fills it fails or is interrupted."""
    try:
        yield
    except BaseException:  # including Ctrl-C
        warn(
            f"the store at {url} is incomplete: do not start a node on it. Remove it before you retry"
        )
        raise


def _lacks_watermark(store: Store) -> bool:
    """Return True if the store's watermark is not next to it, as with a database server."""
    try:
        return as_engine_store(store).header is None
    except ConfigError:
        return False  # a backend without an engine keeps no watermark in the data directory
