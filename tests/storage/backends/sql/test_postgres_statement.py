"""On PostgreSQL an append is one statement, with the same epoch check and outcomes as a transaction."""

import random
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import closing
from typing import Any

import pytest

from mosaik.errors import StorageFull, StorageLocked, StorageLost
from mosaik.storage import StorageURL
from mosaik.storage.engine import Change

pytest.importorskip("sqlalchemy")
pytest.importorskip("psycopg")

import psycopg

from mosaik.storage.backends.sql.postgres import PostgresDialect, PostgresOptions
from mosaik.storage.backends.sql.server import ServerEngine
from tests.storage.backends.sql.servers import KINDS, ServerUnderTest, find_or_skip

pytestmark = pytest.mark.slow

LOG, OTHER_LOG = b"a" * 32, b"b" * 32
APPEND = [Change(log=LOG, segments=[(1, b"entries")])]
DISK_FULL = "RAISE disk_full"


class Unlocked(PostgresDialect):
    """Leaves the epoch check as the only protection."""

    def try_lock(self, connection: object, name: str) -> bool:
        return True


class TransactionsOnly(PostgresDialect):
    def conditional_insert(self, count: int, has_witness: bool) -> None:
        return None


@pytest.fixture(scope="module")
def origin() -> Iterator[str]:
    url, own = find_or_skip(KINDS["postgres"])
    yield url
    if own is not None:
        own.stop()


@pytest.fixture
def server(origin: str) -> Iterator[ServerUnderTest]:
    with closing(ServerUnderTest(KINDS["postgres"], origin)) as made:
        yield made


@pytest.fixture
def engine(server: ServerUnderTest) -> Iterator[ServerEngine]:
    with closing(open_engine(server, Unlocked())) as opened:
        opened.commit([])  # The first write of an epoch is always a transaction.
        yield opened


def open_engine(
    server: ServerUnderTest, dialect: PostgresDialect, store: str = "a"
) -> ServerEngine:
    options = PostgresOptions(schema=server.space, store=store)
    return ServerEngine(dialect, StorageURL.parse(server.base), options)


def stored(engine: ServerEngine, log: bytes = LOG) -> list[tuple[int, bytes]]:
    return engine.segments(log, 0, 1 << 62, 1 << 30)


def on_insert(server: ServerUnderTest, action: str, *, at_commit: bool) -> None:
    """Have the server run an action after it has inserted a segment."""
    body = f"BEGIN {action}; RETURN NULL; END"
    server.execute(f"CREATE FUNCTION fault() RETURNS trigger LANGUAGE plpgsql AS $${body}$$")
    server.execute(
        "CREATE CONSTRAINT TRIGGER fault AFTER INSERT ON mosaik_rows "
        f"INITIALLY {'DEFERRED' if at_commit else 'IMMEDIATE'} FOR EACH ROW EXECUTE FUNCTION fault()"
    )


def wait_until_blocked(server: ServerUnderTest, call: Future[Any], *, by: int) -> int:
    """Return the server process of a call, once it waits for a lock of the process ``by``."""
    query = "SELECT pid FROM pg_stat_activity WHERE :pid = ANY(pg_blocking_pids(pid))"
    while not (blocked := server.execute(query, pid=by)):
        assert not wait([call], 0.01).done, "the call did not wait"
    return int(blocked[0][0])


def test_append_needs_no_explicit_transaction(
    engine: ServerEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(ServerEngine, "_transaction")
    engine.commit([*APPEND, Change(log=OTHER_LOG, segments=[(1, b"a"), (2, b"b")])])
    assert stored(engine) == APPEND[0].segments


def test_statement_and_transaction_store_the_same(
    server: ServerUnderTest, engine: ServerEngine
) -> None:
    rng = random.Random(1)

    def change() -> Change:
        firsts = rng.choices([1, 2, 3, 1 << 20, 1 << 40], k=rng.randrange(4))
        return Change(
            log=rng.choice([LOG, OTHER_LOG]),
            segments=[(first, rng.randbytes(20)) for first in firsts],
            delete_from=2 if rng.random() < 0.1 else None,
        )

    with closing(open_engine(server, TransactionsOnly(), "b")) as reference:
        for _ in range(40):
            changes = [change() for _ in range(rng.randint(1, 3))]
            engine.commit(changes)
            reference.commit(changes)
            for log in (LOG, OTHER_LOG):
                assert stored(engine, log) == stored(reference, log)
        assert engine.last_write_epoch == reference.last_write_epoch


@pytest.mark.parametrize(
    "update", ["epoch = epoch + 1", "written = 0"], ids=["takeover", "rollback"]
)
def test_append_after_the_store_changed_writes_nothing(
    server: ServerUnderTest, engine: ServerEngine, update: str
) -> None:
    with closing(open_engine(server, Unlocked(), "b")) as sibling:
        sibling.commit(APPEND)
    # Its row would pass the epoch check.
    server.execute(
        "UPDATE mosaik_stores SET written = (SELECT written FROM mosaik_stores WHERE name = 'a')"
    )
    engine.commit(APPEND)
    server.execute(f"UPDATE mosaik_stores SET {update} WHERE name = 'a'")
    with pytest.raises(StorageLocked):
        engine.commit([Change(log=LOG, segments=[(1, b"replaced"), (2, b"added")])])
    with closing(open_engine(server, Unlocked())) as reopened:
        assert stored(reopened) == APPEND[0].segments


def test_append_during_a_takeover_waits_and_writes_nothing(
    server: ServerUnderTest, engine: ServerEngine
) -> None:
    with ThreadPoolExecutor() as threads, psycopg.connect(server.origin) as successor:
        successor.execute(f"UPDATE {server.space}.mosaik_stores SET epoch = epoch + 1".encode())
        append = threads.submit(engine.commit, APPEND)
        wait_until_blocked(server, append, by=successor.info.backend_pid)
    assert isinstance(append.exception(), StorageLocked)
    assert not server.execute("SELECT first FROM mosaik_rows")


def test_takeover_during_an_append_waits_and_sees_it(
    server: ServerUnderTest, engine: ServerEngine
) -> None:
    server.execute("CREATE TABLE gate ()")
    on_insert(server, "LOCK gate", at_commit=True)
    with ThreadPoolExecutor() as threads, psycopg.connect(server.origin) as gate:
        gate.execute(f"LOCK {server.space}.gate".encode())
        append = threads.submit(engine.commit, APPEND)
        appender = wait_until_blocked(server, append, by=gate.info.backend_pid)
        takeover = threads.submit(open_engine, server, Unlocked())
        wait_until_blocked(server, takeover, by=appender)
    append.result()
    with closing(takeover.result()) as successor:
        assert stored(successor) == APPEND[0].segments
        assert successor.last_write_epoch == engine.epoch


def test_append_to_a_full_disk_can_be_retried(
    server: ServerUnderTest, engine: ServerEngine
) -> None:
    on_insert(server, DISK_FULL, at_commit=False)
    with pytest.raises(StorageFull):
        engine.commit(APPEND)
    assert not stored(engine)
    server.execute("DROP FUNCTION fault CASCADE")
    engine.commit(APPEND)
    assert stored(engine) == APPEND[0].segments


@pytest.mark.parametrize(
    "action",
    [DISK_FULL, "RAISE io_error", "PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(5)"],
    ids=["full", "failed", "session lost"],
)
def test_append_that_fails_at_its_commit_has_an_unknown_outcome(
    server: ServerUnderTest, engine: ServerEngine, action: str
) -> None:
    """The server may have reported the inserted rows by then."""
    on_insert(server, action, at_commit=True)
    with pytest.raises(StorageLost):
        engine.commit(APPEND)


def test_appends_leave_no_old_versions_of_the_store_row(
    server: ServerUnderTest, engine: ServerEngine
) -> None:
    """During another session's transaction they would pile up, and slow every commit."""
    version = "SELECT xmin::text FROM mosaik_stores"
    before = server.execute(version)
    for first, meta in enumerate([None, b"record", None], 1):
        engine.commit([Change(log=LOG, segments=[(first, b"entries")], meta=meta)])
    assert engine.meta(LOG) == b"record"
    assert server.execute(version) == before


@pytest.mark.parametrize("first", [1, 2], ids=["replaced", "added"])
def test_rollback_of_the_last_append_fails_every_call(
    server: ServerUnderTest, engine: ServerEngine, first: int
) -> None:
    engine.commit(APPEND)
    for table in ("rows", "stores"):
        server.execute(f"CREATE TABLE old_{table} AS TABLE mosaik_{table}")
    engine.commit([Change(log=LOG, segments=[(first, b"lost")])])
    for table in ("rows", "stores"):
        server.execute(f"DELETE FROM mosaik_{table}; INSERT INTO mosaik_{table} TABLE old_{table}")
    append, vote = Change(log=LOG, segments=[(3, b"next")]), Change(log=LOG, meta=b"vote")
    for changes in ([append], [vote], [append, vote]):
        with pytest.raises(StorageLocked):
            engine.commit(changes)
    assert not server.execute("SELECT log FROM mosaik_meta")
    for call in (engine.check, engine.logs):
        with pytest.raises(StorageLocked):
            call()


def test_first_append_of_an_epoch_is_recorded(server: ServerUnderTest) -> None:
    with closing(open_engine(server, Unlocked())) as first:
        first.commit(APPEND)
    with closing(open_engine(server, Unlocked())) as second:
        assert second.last_write_epoch == first.epoch


def test_new_store_skips_numbers_that_moved_without_their_sequence(
    server: ServerUnderTest, engine: ServerEngine
) -> None:
    engine.commit(APPEND)
    open_engine(server, Unlocked(), "b").close()
    server.execute("ALTER SEQUENCE mosaik_stores_number_seq RESTART")
    with closing(open_engine(server, Unlocked(), "c")) as new:
        assert not stored(new)
