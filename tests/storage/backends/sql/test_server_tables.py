"""Creating and migrating the tables on a server, in a database that other applications share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from mosaik.errors import StorageLocked, StorageUnavailable
from mosaik.storage import open_storage
from mosaik.testing.storage.backend import PEER
from tests.storage.support import OTHER, entries, identity

pytest.importorskip("sqlalchemy")

from mosaik.storage.backends.sql import schema
from mosaik.storage.backends.sql.mariadb import MariaDBDialect
from mosaik.storage.backends.sql.postgres import PostgresDialect
from tests.storage.backends.sql.servers import ServerSubject


@pytest.fixture
def fresh(subject: ServerSubject) -> Iterator[ServerSubject]:
    """An empty schema or database."""
    made = ServerSubject(subject.kind, subject.origin)
    yield made
    made.close()


def survives_an_opening(where: ServerSubject, place: Path) -> None:
    store = open_storage(where.url(place), peer=PEER)
    log = store.log(identity(peer=PEER))
    log.append(entries(3))
    store.close()
    store = open_storage(where.url(place), peer=PEER)
    assert store.log(identity(peer=PEER)).last().index == 3
    store.close()


def test_open_leaves_an_application_alembic_table_alone(
    fresh: ServerSubject, tmp_path: Path
) -> None:
    fresh.say("CREATE TABLE alembic_version (version_num VARCHAR(32) NOT NULL)")
    fresh.say("INSERT INTO alembic_version VALUES ('theirs')")
    survives_an_opening(fresh, tmp_path)
    assert fresh.say("SELECT version_num FROM alembic_version") == [("theirs",)]


TABLES = ["mosaik_rows", "mosaik_meta", "mosaik_stores", "mosaik_version"]


@pytest.mark.slow_variants
@pytest.mark.parametrize("made", range(1, 5))
def test_open_completes_interrupted_table_creation(
    fresh: ServerSubject, tmp_path: Path, made: int
) -> None:
    """Some servers commit each CREATE TABLE separately. The revision is written last."""
    open_storage(fresh.url(tmp_path), peer=PEER).close()
    for name in TABLES[:made]:
        fresh.say(f"DELETE FROM {name}")
    for name in TABLES[made:]:
        fresh.say(f"DROP TABLE {name}")
    survives_an_opening(fresh, tmp_path)


@pytest.mark.slow_variants
def test_open_refuses_and_keeps_filled_tables_without_a_revision(
    fresh: ServerSubject, tmp_path: Path
) -> None:
    survives_an_opening(fresh, tmp_path)
    fresh.say("DROP TABLE mosaik_version")
    with pytest.raises(StorageUnavailable, match="without a schema version"):
        open_storage(fresh.url(tmp_path), peer=PEER)
    assert fresh.say("SELECT count(*) FROM mosaik_rows") == [(1,)]


@pytest.mark.slow
def test_open_repeats_interrupted_migration(fresh: ServerSubject, tmp_path: Path) -> None:
    """The migration created its table but did not record its revision. The creator is still connected."""
    maker = open_storage(f"{fresh.base}&store=maker", peer=OTHER)
    fresh.say("UPDATE mosaik_version SET version_num = '0001'")
    survives_an_opening(fresh, tmp_path)
    assert fresh.say("SELECT version_num FROM mosaik_version") == [(schema.REVISIONS[-1],)]
    maker.close()


@pytest.mark.slow
def test_open_creates_no_tables_while_another_session_holds_the_schema_lock(
    fresh: ServerSubject, monkeypatch: pytest.MonkeyPatch
) -> None:
    def somebody_makes_them(_: object, connection: object, name: str) -> bool:
        return name.endswith("mine")  # only the store's own lock is free

    monkeypatch.setattr(PostgresDialect, "try_lock", somebody_makes_them)
    monkeypatch.setattr(MariaDBDialect, "try_lock", somebody_makes_them)
    with pytest.raises(StorageLocked, match="is creating or migrating the tables"):
        open_storage(f"{fresh.base}&timeout=1s&store=mine", peer=PEER)
    tables = "SELECT count(*) FROM information_schema.tables WHERE table_schema = :space"
    assert fresh.say(tables, space=fresh.space) == [(0,)]


def test_store_names_are_compared_byte_by_byte(fresh: ServerSubject) -> None:
    for name, peer in [("Node", PEER), ("node", OTHER), ("node%20", PEER)]:
        open_storage(f"{fresh.base}&store={name}", peer=peer).close()
    assert fresh.say("SELECT count(*) FROM mosaik_stores") == [(3,)]


def test_open_refuses_table_without_transactions(fresh: ServerSubject, tmp_path: Path) -> None:
    if fresh.kind.name != "mariadb":
        pytest.skip("PostgreSQL has only transactional tables")
    open_storage(fresh.url(tmp_path), peer=PEER).close()
    fresh.say("ALTER TABLE mosaik_rows ENGINE=Aria")
    with pytest.raises(StorageUnavailable, match="ALTER TABLE mosaik_rows ENGINE=InnoDB"):
        open_storage(fresh.url(tmp_path), peer=PEER)


def test_open_explains_missing_postgres_schema(subject: ServerSubject) -> None:
    if subject.kind.name != "postgres":
        pytest.skip("MariaDB has no schemas within a database")
    with pytest.raises(StorageUnavailable, match="no such schema; create it with CREATE SCHEMA"):
        open_storage(subject.origin + "?schema=nobody_s", peer=PEER)
