"""The log of a bootstrapped cluster, and what the tests need to back it up and read it back."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import LOG_FORMAT, HardState, LogId, WriteBatch
from mosaik.primitives.membership import Configuration, Member, Replica, Role, configuration_codec
from mosaik.primitives.position import Cursor
from mosaik.storage import GroupLog, Store
from mosaik.storage.backup.checked import check_backup
from mosaik.storage.backup.format import BackupHeader
from tests.storage.support import OTHER, PEER, entries, identity

IDENTITY = identity(speed="1")
CLUSTER_ID = b"h" * 32
ME = Replica(PEER, b"first store id..", 3)
OTHERS = (Replica(OTHER, b"other store id..", 0), Replica(b"z" * 32, b"third store id..", 1))
HEADER = BackupHeader(1_790_000_000_000, "0.1.0", "memory", PEER, hot=False)


def bootstrapped(store: Store, count: int = 1000) -> GroupLog[Any]:
    """Create the log of a bootstrapped cluster, with a fully populated hard state."""
    log = store.log(IDENTITY)
    members = Configuration(tuple(Member(each, Role.VOTER) for each in sorted((ME, *OTHERS))))
    parts = [(EntryKind.CONFIG, configuration_codec.encode(members)), (EntryKind.BOOTSTRAPPED, b"")]
    run: list[Entry[Any]] = []
    for kind, payload in parts:
        previous = run[-1].checksum if run else 0
        run.append(seal(kind, len(run) + 1, 1, 7, payload, previous))
    end = LogId(1, 2, run[-1].checksum)
    run += entries(count - 2, after=end, term=2, size=200, time_ms=8)
    hard_state = HardState(
        term=5,
        voted_for=ME,
        store=ME.store,
        incarnation=ME.incarnation,
        cluster_id=CLUSTER_ID,
        configs=(1,),
        bootstrapped=2,
        log_format=LOG_FORMAT,
        first_command=3,
        abandoned=((b"d" * 32, b""),),
        acked_positions=((ME, Cursor(1, 1)), (OTHERS[0], Cursor(5, 9))),
    )
    log.write(WriteBatch(hard_state=hard_state, reset_to=LogId(), entries=run))
    return log


async def run_inline[T](work: Callable[[], T]) -> T:
    return work()


def entries_of(backup: Path) -> list[Entry[Any]]:
    return [entry for run in check_backup(backup).readers[0].read_entries() for entry in run]
