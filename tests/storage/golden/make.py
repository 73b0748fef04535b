"""Create the golden stores of the current format: ``python -m tests.storage.golden.make DIRECTORY``.

A golden store is created once, when its format is new. Every later version must open it and read
the same contents, which ``expected.json`` lists. Run this only for a new format, with a new
directory next to this file. Never regenerate the stores of a released format.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.ids import Digest
from mosaik.primitives.membership import (
    BootstrapProposal,
    Configuration,
    Member,
    Replica,
    Role,
    configuration_codec,
)
from mosaik.primitives.position import Cursor
from mosaik.storage import GroupLog, LogIdentity, Store, open_storage

__all__ = ["BACKENDS", "Expected", "fill", "place_of", "read_all"]

BACKENDS: Final = ("sqlite", "lmdb", "rocksdb")
PEER: Final = bytes(range(32))
OTHERS: Final = (b"\x77" * 32, b"\x99" * 32)
STORES: Final = (b"first store id..", b"second store id.", b"third store id..")
CLUSTER_ID: Final = b"h" * 32
_LEFT_OUT: Final = ("mosaik.lock", "sqlite.db.lock", "lock.mdb", "LOCK")
_TIME: Final = 1_790_000_000_000


class Expected(msgspec.Struct, frozen=True):
    """The contents of one log, with a digest for each entry. The JSON keys must not change."""

    identity: LogIdentity
    hard_state: HardState
    last_pruned: LogId = msgspec.field(name="anchor")
    last_id: LogId = msgspec.field(name="tail")
    term_starts: tuple[tuple[int, int], ...]
    snapshot: SnapshotRef | None
    entries: tuple[str, ...]


def fill(store: Store) -> None:
    """Write two logs with runs and single entries, every kind of entry and every field of a batch."""
    replicas = [
        Replica(peer, store_id, 0) for peer, store_id in zip((PEER, *OTHERS), STORES, strict=True)
    ]
    initial_config = Configuration(tuple(Member(replica, Role.VOTER) for replica in replicas))
    _fill_first(store, replicas, initial_config)
    second = store.log(_identity("second", {}))
    run = _sealed([(EntryKind.COMMAND, 1, b"a" * size) for size in (1, 70_000, 0)])
    second.append(run)
    second.write(WriteBatch(truncate_from=3, entries=_sealed([(EntryKind.NOOP, 4, b"")], run[1])))


def _fill_first(store: Store, replicas: Sequence[Replica], initial_config: Configuration) -> None:
    log = store.log(_identity("first", {"election_timeout": "1.5", "machine": "ab" * 32}))
    configuration = configuration_codec.encode(initial_config)
    parts = [(EntryKind.CONFIG, 1, configuration), (EntryKind.BOOTSTRAPPED, 1, b"")]
    parts += [(EntryKind.COMMAND, 1, f"command {n}".encode() * (n % 7)) for n in range(3, 60)]
    parts += [(EntryKind.NOOP, 3, b""), (EntryKind.CONFIG, 3, configuration)]
    parts += [(EntryKind.COMMAND, 3, bytes([n]) * n) for n in range(62, 100)]
    parts += [(EntryKind.ABANDON, 7, CLUSTER_ID)]
    run = _sealed(parts)
    proposal = BootstrapProposal(initial_config, replicas[1], b"n" * 16, run[0].sealed, CLUSTER_ID)
    hard_state = HardState(
        term=8,
        voted_for=replicas[2],
        store=STORES[0],
        incarnation=2,
        cluster_id=CLUSTER_ID,
        bootstrap_proposal=proposal,
        configs=(1, 61),
        bootstrapped=2,
        first_command=3,
        abandon=100,
        abandoned=((b"d" * 32, b""), (b"e" * 32, CLUSTER_ID)),
        quarantine=False,
        acked_positions=((replicas[1], Cursor(7, 90)), (replicas[2], Cursor(7, 100))),
    )
    log.write(WriteBatch(hard_state=hard_state, reset_to=LogId(), entries=run[:50]))
    log.append(run[50:])
    boundary = run[0]
    last_pruned = LogId(boundary.term, boundary.index, boundary.checksum)
    log.write(
        WriteBatch(prune_to=1, snapshot=SnapshotRef(last_pruned, "snapshot-1", 4096, b"s" * 32))
    )


def _identity(name: str, parts: dict[str, str]) -> LogIdentity:
    tag = name.encode()
    return LogIdentity(
        group=tag.ljust(32, b"g"), peer=PEER, key=tag.ljust(32, b"k"), components=parts
    )


def _sealed(
    parts: Sequence[tuple[EntryKind, int, bytes]], after: Entry[Any] | None = None
) -> list[Entry[Any]]:
    result: list[Entry[Any]] = []
    for kind, term, payload in parts:
        before = result[-1] if result else after
        index, previous = (before.index + 1, before.checksum) if before else (1, 0)
        result.append(seal(kind, index, term, _TIME + index // 20, payload, previous))
    return result


def read_all(log: GroupLog[Any], identity: LogIdentity) -> Expected:
    """Read the entire contents of a log."""
    entries = log.get_range(0, log.last_id.index)
    return Expected(
        identity=identity,
        hard_state=log.hard_state,
        last_pruned=log.last_pruned,
        last_id=log.last_id,
        term_starts=tuple(log.term_starts),
        snapshot=log.snapshot,
        entries=tuple(Digest.hash(entry.sealed).hex() for entry in entries),
    )


def place_of(backend: str, directory: Path) -> Path:
    """Return the path of a backend's golden store."""
    return directory / (f"{backend}.db" if backend == "sqlite" else backend)


def _main(directory: Path) -> None:
    directory.mkdir(parents=True)
    for backend in BACKENDS:
        store = open_storage(backend, peer=PEER, data_dir=directory)
        fill(store)
        store.close()
    found: list[Expected] = []
    store = open_storage("memory", peer=PEER)
    fill(store)
    for identity in sorted(store.logs(), key=lambda each: each.group):
        expected = read_all(store.log(identity), identity)
        if expected.identity.group.startswith(b"second"):
            # This log keeps the random store id that it was created with, which differs by backend.
            hard_state = msgspec.structs.replace(expected.hard_state, store=b"")
            expected = msgspec.structs.replace(expected, hard_state=hard_state)
        found.append(expected)
    store.close()
    text = msgspec.json.format(msgspec.json.encode(found))
    (directory / "expected.json").write_bytes(text + b"\n")
    for path in directory.rglob("*"):
        # Lock files are recreated on demand, and RocksDB's LOG files are only diagnostics.
        if path.is_file() and (path.name in _LEFT_OUT or path.name.startswith("LOG")):
            path.unlink()


if __name__ == "__main__":
    _main(Path(sys.argv[1]).absolute())
