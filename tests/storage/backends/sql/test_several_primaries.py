"""Nodes that start together on a cluster with several primaries, played by one server without locks."""

from collections.abc import Callable, Generator
from contextlib import closing, contextmanager
from functools import partial

import pytest

from mosaik.errors import StorageError
from mosaik.storage import open_storage
from mosaik.storage.backends.sql import mariadb
from mosaik.storage.backends.sql.server import ServerEngine
from mosaik.storage.options import read_options
from mosaik.storage.registry import probe_storage
from mosaik.storage.transient import is_transient
from mosaik.storage.url import StorageURL
from tests.planting import detection_test, returns, skips, wraps
from tests.storage.support import PEER, entries, identity

pytest.importorskip("sqlalchemy")
pytest.importorskip("pymysql")

import sqlalchemy as sa
from sqlalchemy import event

from mosaik.storage.backends.sql_tables import schema
from tests.storage.backends.sql.servers import ServerUnderTest, as_engine_store

LIST_TABLES = "SHOW FULL TABLES"
CREATE_FIRST = "EXISTS mosaik_version"
RECORD_REVISION = "INSERT INTO mosaik_version"
STEPS = [RECORD_REVISION, LIST_TABLES, CREATE_FIRST, "UPDATE mosaik_version", "mosaik_rows ("]


@pytest.fixture(autouse=True)
def without_locks(subject: ServerUnderTest, monkeypatch: pytest.MonkeyPatch) -> None:
    if subject.kind.name == "postgres":
        pytest.skip("PostgreSQL has one primary")
    returns(mariadb.MariaDBDialect.try_lock, True).plant(monkeypatch)


@contextmanager
def before(step: str, action: Callable[[], object]) -> Generator[None]:
    """Run the action once, before the first statement that contains ``step``."""
    pending = [action]

    def intercept(_connection: object, _cursor: object, statement: str, *_: object) -> None:
        if pending and step in statement:
            pending.pop()()

    event.listen(sa.Engine, "before_cursor_execute", intercept)
    try:
        yield
    finally:
        event.remove(sa.Engine, "before_cursor_execute", intercept)
    if pending:
        raise LookupError(f"no statement contains {step!r}")


def append(url: str) -> int:
    with closing(open_storage(url, peer=PEER)) as store:
        log = store.log(identity())
        log.append(entries(1, log.last_id))
        return log.last_id.index


def assert_both_nodes_start(server: ServerUnderTest, step: str) -> None:
    if server.kind.name == "mysql" and step in {LIST_TABLES, CREATE_FIRST}:
        pytest.skip("MySQL keeps the missing table's name locked here, so the other node waits")
    slow, fast = f"{server.base}&store=slow", f"{server.base}&store=fast"
    url = StorageURL.parse(slow)
    options = read_options(url, mariadb.MariaDBOptions)
    failure = None
    with before(step, lambda: append(fast)):
        try:
            ServerEngine(mariadb.MariaDBDialect(), url, options).close()
        except StorageError as error:
            failure = error
    assert failure is None or is_transient(failure), "the start has ended"
    assert append(slow) == 1
    assert append(fast) == 2, "the log was lost"


@pytest.mark.slow_variants
@pytest.mark.parametrize("step", STEPS)
def test_creation_that_another_node_overtakes_keeps_its_log_and_may_be_retried(
    fresh: ServerUnderTest, step: str
) -> None:
    assert_both_nodes_start(fresh, step)


def dropping_first(create_tables):
    def create_anew(connection, url):
        # Otherwise the other node waits for MySQL's lock on a name, or its guard prevents the drop.
        connection.exec_driver_sql("COMMIT")
        connection.exec_driver_sql("SET foreign_key_checks = 0")
        schema.metadata.drop_all(connection)
        schema.metadata.create_all(connection)
        create_tables(connection, url)

    return create_anew


test_planted_bug_is_detected = detection_test(
    {
        "drops the tables": (
            partial(
                test_creation_that_another_node_overtakes_keeps_its_log_and_may_be_retried,
                step="`mosaik_rows`",
            ),
            wraps(schema._create_tables, dropping_first),
        ),
    },
    match="the log was lost",
)


@pytest.mark.slow
@pytest.mark.parametrize("is_planted", [False, True])
def test_probe_on_lagging_primary_finds_a_new_store(
    fresh: ServerUnderTest, monkeypatch: pytest.MonkeyPatch, is_planted: bool
) -> None:
    """The store's row arrives only once a transaction begins with causal reads."""
    cursor_class = pytest.importorskip("pymysql.cursors").Cursor
    execute = cursor_class.execute
    causal = """SHOW VARIABLES WHERE (variable_name, value)
        IN (('wsrep_sync_wait', '1'), ('group_replication_consistency', 'BEFORE'))"""

    def lagging(cursor: object, statement: str, values: object = None) -> object:
        if statement == "BEGIN" and execute(cursor, causal):
            execute(cursor, "UPDATE mosaik_stores SET name = 'new'")
        return execute(cursor, statement, values)

    append(fresh.base)
    monkeypatch.setattr(cursor_class, "execute", lagging)
    if is_planted:
        skips(mariadb._catch_up).plant(monkeypatch)
    url = f"{fresh.base}&store=new"
    probe = probe_storage(url, peer=PEER, data_dir=None)
    assert probe is not None
    assert bool(probe.missing) == is_planted
    with closing(open_storage(url, peer=PEER)) as store:
        engine = as_engine_store(store)
        with engine._translate_errors():
            assert not engine._connection.exec_driver_sql(causal).all()
