"""Records the golden stores of the current release. ``make golden`` runs it.

Every later version must open them and read the same contents, which ``expected.json`` lists. The
store of a database server is recorded as the statements that create its tables and rows.
"""

import gzip
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import msgspec
from sqlalchemy.schema import CreateTable

from mosaik.primitives.encryption import EncryptionKey, using_keys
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
from mosaik.storage.backends.sql_tables import schema
from tests.golden import RELEASE
from tests.storage.backends.sql.servers import KINDS, ServerUnderTest, find

__all__ = ["BACKENDS", "CURRENT", "KEYS", "Expected", "place_on_server", "read_all", "record"]

CURRENT: Final = Path(__file__).with_name(RELEASE)
KEYS: Final = (EncryptionKey(bytes(range(32))),)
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


def fill(store: Store, largest: int) -> None:
    """Write two logs with runs and single entries, every kind of entry and every field of a batch."""
    replicas = [
        Replica(peer, store_id, 0) for peer, store_id in zip((PEER, *OTHERS), STORES, strict=True)
    ]
    initial_config = Configuration(tuple(Member(replica, Role.VOTER) for replica in replicas))
    _fill_first(store, replicas, initial_config)
    second = store.log(_identity("second", {}))
    run = _sealed([(EntryKind.COMMAND, 1, b"a" * size) for size in (1, largest, 0)])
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


def place_on_server(server: ServerUnderTest) -> str:
    """Return the URL of the golden store on a database server."""
    return f"{server.base}&store=golden"


def _dump(server: ServerUnderTest) -> str:
    """Return the statements that create a server's tables with their rows, separated by semicolons."""
    is_postgres = server.kind.name == "postgres"

    def literal(value: object) -> str:
        if isinstance(value, bytes | memoryview):
            return f"'\\x{value.hex()}'" if is_postgres else f"x'{value.hex()}'"
        return repr(value)

    with server._outer.connect() as connection:
        tables = [*schema.metadata.sorted_tables, schema.version_table(connection)]
        statements = [str(CreateTable(table).compile(connection)).strip() for table in tables]
    for table in tables:
        rows = server.execute(f"SELECT * FROM {table.name} ORDER BY 1")
        values = (", ".join(map(literal, row)) for row in rows)
        statements += (f"INSERT INTO {table.name} VALUES ({each})" for each in values)
    return ";\n".join(statements)


def _record_expected(path: Path, largest: int) -> None:
    found: list[Expected] = []
    with closing(open_storage("memory", peer=PEER)) as store:
        fill(store, largest)
        for identity in sorted(store.logs(), key=lambda each: each.group):
            expected = read_all(store.log(identity), identity)
            if expected.identity.group.startswith(b"second"):
                # This log keeps the random store id that it was created with, which differs by backend.
                hard_state = msgspec.structs.replace(expected.hard_state, store=b"")
                expected = msgspec.structs.replace(expected, hard_state=hard_state)
            found.append(expected)
    path.write_bytes(msgspec.json.format(msgspec.json.encode(found)) + b"\n")


def _record_stores(directory: Path, largest: int) -> None:
    for backend in BACKENDS:
        with closing(open_storage(backend, peer=PEER, data_dir=directory)) as store:
            fill(store, largest)
    for name, kind in KINDS.items():
        with closing(ServerUnderTest(kind, *find(kind))) as server:
            with closing(open_storage(place_on_server(server), peer=PEER)) as store:
                fill(store, largest)
            (directory / f"{name}.sql.gz").write_bytes(
                gzip.compress(_dump(server).encode(), mtime=0)
            )


def record(directory: Path) -> None:
    """Create the stores of every durable backend in a new directory, and encrypted ones below it."""
    # An entry that is larger than a segment would not compress once it is encrypted.
    for place, keys, largest in ((directory, (), 70_000), (directory / "encrypted", KEYS, 700)):
        place.mkdir()
        _record_expected(place / "expected.json", largest)
        with using_keys(keys):
            _record_stores(place, largest)
    for path in directory.rglob("*"):
        # Lock files are recreated on demand, and RocksDB's LOG files are only diagnostics.
        if path.is_file() and (path.name in _LEFT_OUT or path.name.startswith("LOG")):
            path.unlink()
