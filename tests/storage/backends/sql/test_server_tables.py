"""Creating and migrating the tables on a server, in a database that other applications share."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from mosaik.errors import StorageLocked, StorageUnavailable
from mosaik.storage import open_storage
from mosaik.testing.storage.backend import PEER
from tests.storage.support import OTHER, entries, identity

pytest.importorskip("sqlalchemy")

from mosaik.storage.backends.sql.mariadb import MariaDBDialect
from mosaik.storage.backends.sql.postgres import PostgresDialect
from tests.storage.backends.sql.application import remove_guard
from tests.storage.backends.sql.servers import ServerUnderTest

pytestmark = pytest.mark.slow


@pytest.fixture
def fresh(subject: ServerUnderTest) -> Iterator[ServerUnderTest]:
    """An empty schema or database."""
    made = ServerUnderTest(subject.kind, subject.origin)
    yield made
    made.close()


def assert_store_works(where: ServerUnderTest, place: Path) -> None:
    store = open_storage(where.url(place), peer=PEER)
    log = store.log(identity(peer=PEER))
    log.append(entries(3))
    store.close()
    store = open_storage(where.url(place), peer=PEER)
    assert store.log(identity(peer=PEER)).last().index == 3
    store.close()


def test_open_leaves_an_application_alembic_table_alone(
    fresh: ServerUnderTest, tmp_path: Path
) -> None:
    fresh.execute("CREATE TABLE alembic_version (version_num VARCHAR(32) NOT NULL)")
    fresh.execute("INSERT INTO alembic_version VALUES ('theirs')")
    assert_store_works(fresh, tmp_path)
    assert fresh.execute("SELECT version_num FROM alembic_version") == [("theirs",)]


TABLES = ["mosaik_rows", "mosaik_meta", "mosaik_stores", "mosaik_version"]


@pytest.mark.parametrize("made", range(1, 5))
def test_open_completes_interrupted_table_creation(
    fresh: ServerUnderTest, tmp_path: Path, made: int
) -> None:
    """Some servers commit each CREATE TABLE separately. The revision is written last."""
    open_storage(fresh.url(tmp_path), peer=PEER).close()
    remove_guard(fresh)
    for name in TABLES[:made]:
        fresh.execute(f"DELETE FROM {name}")
    for name in TABLES[made:]:
        fresh.execute(f"DROP TABLE {name}")
    assert_store_works(fresh, tmp_path)


def test_open_refuses_and_keeps_filled_tables_without_a_revision(
    fresh: ServerUnderTest, tmp_path: Path
) -> None:
    assert_store_works(fresh, tmp_path)
    remove_guard(fresh)
    fresh.execute("DROP TABLE mosaik_version")
    with pytest.raises(StorageUnavailable, match="without a schema version"):
        open_storage(fresh.url(tmp_path), peer=PEER)
    assert fresh.execute("SELECT count(*) FROM mosaik_rows") == [(1,)]


def test_open_creates_no_tables_while_another_session_holds_the_schema_lock(
    fresh: ServerUnderTest, monkeypatch: pytest.MonkeyPatch
) -> None:
    def schema_lock_is_taken(_: object, connection: object, name: str) -> bool:
        return name.endswith("mine")  # only the store's own lock is free

    monkeypatch.setattr(PostgresDialect, "try_lock", schema_lock_is_taken)
    monkeypatch.setattr(MariaDBDialect, "try_lock", schema_lock_is_taken)
    with pytest.raises(StorageLocked, match="is creating or migrating the tables"):
        open_storage(f"{fresh.base}&timeout=1s&store=mine", peer=PEER)
    tables = "SELECT count(*) FROM information_schema.tables WHERE table_schema = :space"
    assert fresh.execute(tables, space=fresh.space) == [(0,)]


def test_store_names_are_compared_byte_by_byte(fresh: ServerUnderTest) -> None:
    for name, peer in [("Node", PEER), ("node", OTHER), ("node%20", PEER)]:
        open_storage(f"{fresh.base}&store={name}", peer=peer).close()
    assert fresh.execute("SELECT count(*) FROM mosaik_stores") == [(3,)]


def test_open_refuses_table_without_transactions(fresh: ServerUnderTest, tmp_path: Path) -> None:
    if fresh.kind.name == "postgres":
        pytest.skip("PostgreSQL has only transactional tables")
    open_storage(fresh.url(tmp_path), peer=PEER).close()
    remove_guard(fresh)
    fresh.execute("ALTER TABLE mosaik_rows ENGINE=MyISAM")
    with pytest.raises(StorageUnavailable, match="ALTER TABLE mosaik_rows ENGINE=InnoDB"):
        open_storage(fresh.url(tmp_path), peer=PEER)


def test_open_explains_missing_postgres_schema(subject: ServerUnderTest) -> None:
    if subject.kind.name != "postgres":
        pytest.skip("MariaDB has no schemas within a database")
    with pytest.raises(StorageUnavailable, match="no such schema; create it with CREATE SCHEMA"):
        open_storage(subject.origin + "?schema=missing", peer=PEER)
