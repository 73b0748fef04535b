"""Which errors of a server are retried, and what they may say about a write."""

from contextlib import closing, suppress

import pytest

from mosaik.errors import StorageError, StorageFull, StorageLost, StorageUnavailable
from mosaik.storage import Change, open_storage
from mosaik.storage.backends.sql.mariadb import MariaDBDialect
from mosaik.storage.backends.sql.postgres import PostgresDialect
from mosaik.storage.backends.sql.server import ServerEngine, _unavailable
from mosaik.storage.registry import probe_storage
from tests.storage.support import PEER, entries, identity

pytest.importorskip("sqlalchemy")
pytest.importorskip("psycopg")

import psycopg
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from tests.storage.backends.sql.servers import as_engine_store

LOG = bytes([7]) * 32


class ServerError(Exception):
    """PostgreSQL's dialect takes it for a full disk, and MariaDB's reads its code."""

    sqlstate = "53100"


def server_error(code: int) -> DBAPIError:
    return DBAPIError(None, None, ServerError(code, ""))


def test_mariadb_retries_conflicts_and_outages_but_no_wrong_configuration() -> None:
    passing = [1047, 1062, 1180, 1213, 1684, 3100, 3101, 3796, 3989, 6400]
    lasting = [1044, 1045, 1049, 1064, 1142, 1146]
    is_transient = MariaDBDialect().is_transient
    assert [code for code in passing + lasting if is_transient(ServerError(code))] == passing


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('connection to server at "authentication-db" failed: Connection refused', True),
        ("failed to resolve host 'passwords': Temporary failure in name resolution", True),
        ('FATAL: too many connections for role "certificates"', True),
        ("FATAL: canceling authentication due to timeout", True),
        ('FATAL: password authentication failed for user "app"', False),
        ('server at "db" failed: FATAL: database "app" does not exist', False),
        ('FATAL: unrecognized configuration parameter "serch_path"', False),
        ('could not parse network address "db": Name or service not known', False),
        ("could not match 1 host names with 2 hostaddr values", False),
        ('weak sslmode "prefer" may not be used with sslnegotiation=direct', False),
        ('Unix-domain socket path "/run/db" is too long (maximum 107 bytes)', False),
    ],
)
def test_postgres_judges_failed_connection_by_its_reason_alone(text: str, expected: bool) -> None:
    assert PostgresDialect().is_transient(psycopg.OperationalError(text)) == expected


def test_missing_privilege_is_recognized_by_its_code_in_any_language() -> None:
    is_denied = PostgresDialect().is_denied
    assert is_denied(psycopg.errors.InsufficientPrivilege("keine Berechtigung für Schema public"))
    assert not is_denied(psycopg.errors.UndefinedFile("could not open file: permission denied"))
    assert [code for code in (1062, 1142) if MariaDBDialect().is_denied(ServerError(code))] == [
        1142
    ]


@pytest.mark.parametrize("scheme", ["postgresql", "mariadb"])
def test_probe_blames_the_url_for_a_host_that_the_driver_cannot_encode(scheme: str) -> None:
    with pytest.raises(StorageUnavailable, match="check the URL") as caught:
        probe_storage(f"{scheme}://app@db..invalid/shop", peer=PEER, data_dir=None)
    assert not caught.value.is_transient


def test_lost_connection_without_an_error_code_is_transient() -> None:
    cause = Exception("Packet sequence number wrong")
    error = DBAPIError(None, None, cause, connection_invalidated=True)
    assert _unavailable(MariaDBDialect(), error, "").is_transient


@pytest.mark.slow_variants
@pytest.mark.parametrize("code", [1180, 1021, 1213])
def test_error_from_commit_leaves_the_outcome_unknown(
    url: str, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    execute = Connection.exec_driver_sql

    def fail_after_commit(connection: Connection, statement: str) -> object:
        result = execute(connection, statement)
        if statement == "COMMIT":
            raise server_error(code)
        return result

    with closing(open_storage(url, peer=PEER)) as store, monkeypatch.context() as patch:
        log = store.log(identity())
        patch.setattr(PostgresDialect, "conditional_insert", MariaDBDialect.conditional_insert)
        patch.setattr(Connection, "exec_driver_sql", fail_after_commit)
        with pytest.raises(StorageLost):
            log.append(entries(1))
    with closing(open_storage(url, peer=PEER)) as store:
        assert store.log(identity()).last_id.index == 1


@pytest.mark.slow_variants
def test_refused_write_is_never_committed_after_its_rollback_failed(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    execute, apply = Connection.exec_driver_sql, ServerEngine._apply

    def fail_rollback(connection: Connection, statement: str) -> object:
        if statement == "ROLLBACK":
            raise server_error(1317)
        return execute(connection, statement)

    def fill_disk(engine: ServerEngine, connection: Connection, change: Change) -> None:
        apply(engine, connection, change)
        raise server_error(1021)

    with closing(open_storage(url, peer=PEER)) as store:
        engine = as_engine_store(store)
        with monkeypatch.context() as patch:
            patch.setattr(Connection, "exec_driver_sql", fail_rollback)
            patch.setattr(ServerEngine, "_apply", fill_disk)
            with pytest.raises(StorageFull):
                engine.commit([Change(log=LOG, drop=True, segments=[(1, b"refused")])])
        with suppress(StorageError):
            engine.check()
    with closing(open_storage(url, peer=PEER)) as store:
        assert as_engine_store(store).last_segment(LOG) is None
