"""Server settings: which ones a session overrides, and how the rest affect the reported durability."""

import logging
import os
import signal
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from mosaik.errors import ConfigError, StoragePoisoned, StorageUnavailable
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import Capability, open_storage
from mosaik.storage.backends.sql import mariadb
from mosaik.storage.backends.sql.mariadb import MariaDBDialect
from mosaik.storage.backends.sql.postgres import PostgresDialect
from mosaik.testing.storage import RuleOutcome, rules, run_rule
from mosaik.testing.storage.backend import PEER
from tests.storage.support import entries, identity

pytest.importorskip("sqlalchemy")

from tests.storage.backends.sql.servers import (
    KINDS,
    NoServer,
    PrivateServer,
    ServerUnderTest,
    as_engine_store,
    start_private_server,
)

#: Server-wide settings that would break a store unless its session overrides them.
HOSTILE: Mapping[str, list[str]] = {
    "postgres": ["idle_session_timeout=1h", "default_transaction_isolation=serializable"],
    "mariadb": ["default-storage-engine=Aria", "log-bin=binlog", "sync-binlog=1"],
    "mysql": ["default-storage-engine=MyISAM"],
}


@pytest.fixture(scope="module", params=sorted(KINDS))
def own(request: pytest.FixtureRequest) -> Iterator[PrivateServer]:
    """A private server that tests may kill, stop and misconfigure."""
    try:
        server = start_private_server(KINDS[request.param], HOSTILE[request.param])
    except NoServer as why:
        pytest.skip(f"needs a private server: {why}")
    yield server
    server.stop()


@pytest.fixture
def stores(own: PrivateServer) -> Iterator[ServerUnderTest]:
    """Stores on the private server."""
    made = ServerUnderTest(own.kind, own.url)
    yield made
    made.close()


def require_kind(own: PrivateServer, name: str) -> None:
    if own.kind.name != name:
        pytest.skip(f"applies only to {name}")


def query(store: Any, statement: str) -> Any:
    """Run a query in the store's own session and return its value."""
    return as_engine_store(store)._connection.exec_driver_sql(statement).scalar()


@pytest.mark.slow
def test_session_overrides_harmful_server_settings(stores: ServerUnderTest, tmp_path: Path) -> None:
    store = open_storage(stores.url(tmp_path), peer=PEER)
    if stores.kind.name == "postgres":
        assert query(store, "SHOW idle_session_timeout") == "30s"
        assert query(store, "SHOW transaction_isolation") == "read committed"
    else:
        assert query(store, "SELECT @@wait_timeout") == 30
        isolation = "tx_isolation" if stores.kind.name == "mariadb" else "transaction_isolation"
        assert query(store, f"SELECT @@{isolation}") == "READ-COMMITTED"
        engines = stores.execute(
            "SELECT DISTINCT engine FROM information_schema.tables WHERE table_schema = DATABASE()"
        )
        assert engines == [("InnoDB",)]
    store.close()


_BOTH = [
    "sql_safe_updates = ON",
    "sql_select_limit = 1",
    "max_join_size = 1",
    "unique_checks = OFF",
]
#: Defaults for new sessions that an administrator may have chosen for other applications.
DEFAULTS: Mapping[str, list[str]] = {
    "postgres": ["exit_on_error = on", "lock_timeout = 1", "bytea_output = escape"],
    "mariadb": [
        *_BOTH,
        "binlog_format = STATEMENT",
        "tmp_disk_table_size = 1024",
        "max_statement_time = 0.001",
        "init_connect = 'SET autocommit = OFF'",
    ],
    "mysql": [*_BOTH, "binlog_format = STATEMENT", "max_execution_time = 1"],
}


@contextmanager
def with_defaults(stores: ServerUnderTest, settings: Sequence[str]) -> Generator[None]:
    """Change what new sessions start with, from one session that is older."""
    is_postgres = stores.kind.name == "postgres"
    command = "ALTER DATABASE postgres SET" if is_postgres else "SET GLOBAL"
    with stores._outer.connect() as administrator:
        try:
            for each in settings:
                administrator.exec_driver_sql(f"{command} {each}")
            yield
        finally:
            for each in settings:
                administrator.exec_driver_sql(f"{command} {each.split()[0]} = DEFAULT")


@pytest.mark.slow
def test_store_works_under_defaults_of_other_applications(stores: ServerUnderTest) -> None:
    url = stores.base
    if stores.kind.name != "postgres":  # An administrator could set more, and skips init_connect.
        stores.execute("CREATE USER app@localhost")
        stores.execute(f"GRANT ALL ON {stores.space}.* TO app@localhost")
        url = url.replace("root@", "app@")
    with with_defaults(stores, DEFAULTS[stores.kind.name]):
        with open_storage(url, peer=PEER) as store:
            log = store.log(identity(peer=PEER))
            for _ in range(30):
                log.append(entries(2, log.last_id, size=50_000))
            log.write(WriteBatch(truncate_from=58, prune_to=5))
            expected = [each.sealed for each in log.get_range(6, 57)]
        with open_storage(url, peer=PEER) as store:
            found = store.log(identity(peer=PEER)).get_range(6, 99)
            assert [each.sealed for each in found] == expected
            assert len(found) == 52
            if stores.kind.name == "postgres":
                assert query(store, "SHOW exit_on_error") == "off"
                assert query(store, "SHOW lock_timeout") == "0"


@pytest.mark.slow
def test_open_names_the_setting_that_makes_transactions_read_only(stores: ServerUnderTest) -> None:
    names = {"postgres": "default_transaction_read_only", "mariadb": "tx_read_only"}
    name = names.get(stores.kind.name, "transaction_read_only")
    with (
        with_defaults(stores, [f"{name} = ON"]),
        pytest.raises(StorageUnavailable, match=r"run SET .*_read_only = (?i:off)") as caught,
    ):
        open_storage(stores.base, peer=PEER)
    assert caught.value.is_transient


@pytest.mark.slow
def test_open_names_the_setting_that_enforces_another_engine(
    own: PrivateServer, stores: ServerUnderTest
) -> None:
    require_kind(own, "mariadb")
    with (
        with_defaults(stores, ["enforce_storage_engine = Aria"]),
        pytest.raises(StorageUnavailable, match="SET GLOBAL enforce_storage_engine = NULL"),
    ):
        open_storage(stores.base, peer=PEER)
    stores.execute("SET GLOBAL enforce_storage_engine = NULL")
    open_storage(stores.base, peer=PEER).close()


@pytest.mark.slow
def test_open_refuses_unlogged_table(own: PrivateServer, stores: ServerUnderTest) -> None:
    require_kind(own, "postgres")
    open_storage(stores.base, peer=PEER).close()
    stores.execute("ALTER TABLE mosaik_rows SET UNLOGGED")
    with pytest.raises(StorageUnavailable, match="ALTER TABLE mosaik_rows SET LOGGED"):
        open_storage(stores.base, peer=PEER)
    stores.execute("ALTER TABLE mosaik_rows SET LOGGED")
    open_storage(stores.base, peer=PEER).close()


@pytest.mark.slow
def test_killed_server_keeps_acknowledged_writes(own: PrivateServer) -> None:
    subject = ServerUnderTest(own.kind, own.url, own)
    try:
        result = run_rule(next(each for each in rules() if each.id == "KILL-04"), subject)
        assert result.outcome is RuleOutcome.PASSED, result.detail
    finally:
        subject.drop()


def tasks(pid: int) -> Iterator[Path]:
    """Return the stat file of each thread of a process; see proc(5)."""
    return Path(f"/proc/{pid}/task").glob("*/stat")


@contextmanager
def stopped(own: PrivateServer, store: Any) -> Generator[None]:
    """Suspend the server, so that it receives requests but never responds."""
    pid = own.pid
    if own.kind.name == "postgres":
        pid = query(store, "SELECT pg_backend_pid()")
    os.kill(pid, signal.SIGSTOP)
    try:
        while not all(each.read_text().rpartition(")")[2].split()[0] == "T" for each in tasks(pid)):
            pass  # its threads stop one by one
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.slow
@pytest.mark.timeout(30)
def test_unresponsive_server_times_out_and_poisons_the_store(
    own: PrivateServer, stores: ServerUnderTest, tmp_path: Path
) -> None:
    url = stores.url(tmp_path)
    store = open_storage(f"{url}&timeout=2s", peer=PEER)
    log = store.log(identity(peer=PEER))
    log.append(entries(3))
    with stopped(own, store):
        for _ in range(2):
            with pytest.raises(StoragePoisoned):
                log.append(entries(1, log.last_id))
    store.close()
    # The server needs time to notice that the old session has ended.
    store = open_storage(url.replace("lock_timeout=1s", "lock_timeout=20s"), peer=PEER)
    # The outcome was unknown. PostgreSQL may have received the whole commit, but MariaDB only BEGIN.
    possible = {3, 4} if own.kind.name == "postgres" else {3}
    assert store.log(identity(peer=PEER)).last().index in possible
    store.close()


# -- durability ------------------------------------------------------------------------------------

UNSYNCED = [
    ("mysql", "sync_binlog", "0", {Capability.POWER_SAFE, Capability.SYNC_FAILURE_SAFE}),
    ("postgres", "fsync", "off", {Capability.POWER_SAFE, Capability.SYNC_FAILURE_SAFE}),
    ("postgres", "full_page_writes", "off", {Capability.POWER_SAFE, Capability.SYNC_FAILURE_SAFE}),
    (
        "mariadb",
        "innodb_flush_log_at_trx_commit",
        "2",
        {Capability.POWER_SAFE, Capability.SYNC_FAILURE_SAFE},
    ),
    (
        "mariadb",
        "innodb_flush_log_at_trx_commit",
        "0",
        {Capability.POWER_SAFE, Capability.SYNC_FAILURE_SAFE, Capability.KILL_SAFE},
    ),
]


@contextmanager
def set_to(stores: ServerUnderTest, name: str, value: str) -> Generator[None]:
    """Change a server-wide setting temporarily."""
    if stores.kind.name == "postgres":
        stores.execute(f"ALTER SYSTEM SET {name} = {value}")
        await_setting(stores, name, value)
        yield
        stores.execute(f"ALTER SYSTEM RESET {name}")
        await_setting(stores, name, "on")
    else:
        [(before,)] = stores.execute(f"SELECT @@GLOBAL.{name}")
        stores.execute(f"SET GLOBAL {name} = {value}")
        yield
        stores.execute(f"SET GLOBAL {name} = {before}")


def await_setting(stores: ServerUnderTest, name: str, value: str) -> None:
    """Reload the configuration and poll until new sessions see it. The server gives no notification."""
    stores.execute("SELECT pg_reload_conf()")
    while stores.execute(f"SHOW {name}") != [(value,)]:
        pass


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "name", "value", "lost"), UNSYNCED)
def test_unsafe_server_setting_removes_capabilities_and_warns(
    stores: ServerUnderTest,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    kind: str,
    name: str,
    value: str,
    lost: set[Capability],
) -> None:
    if stores.kind.name != kind:
        pytest.skip(f"applies only to {kind}")
    with set_to(stores, name, value), caplog.at_level(logging.WARNING):
        store = open_storage(stores.url(tmp_path), peer=PEER)
        assert store.describe().capabilities == frozenset(Capability) - lost
        store.close()
    assert "does not survive a power failure" in caplog.text
    assert f"{name}={value}" in caplog.text


@pytest.mark.slow
def test_open_refuses_too_small_max_allowed_packet(
    own: PrivateServer, stores: ServerUnderTest, tmp_path: Path
) -> None:
    require_kind(own, "mariadb")
    with (
        set_to(stores, "max_allowed_packet", "16777216"),
        pytest.raises(StorageUnavailable, match=r"SET GLOBAL max_allowed_packet = .*mariadb://"),
    ):
        open_storage(stores.url(tmp_path), peer=PEER)


@pytest.mark.slow
def test_mysql_without_its_redo_log_is_not_durable(
    own: PrivateServer, stores: ServerUnderTest
) -> None:
    require_kind(own, "mysql")
    durable = {Capability.KILL_SAFE, Capability.POWER_SAFE}
    for switch, expected in (("DISABLE", set[Capability]()), ("ENABLE", durable)):
        stores.execute(f"ALTER INSTANCE {switch} INNODB REDO_LOG")
        with closing(open_storage(stores.base, peer=PEER)) as store:
            assert store.describe().capabilities & durable == expected


def test_older_mysql_is_refused() -> None:
    connection: Any = SimpleNamespace(dialect=SimpleNamespace(server_version_info=(8, 0, 40)))
    with pytest.raises(ConfigError, match=r"MySQL 8\.0\.40; use MySQL 8\.4"):
        MariaDBDialect().prepare_session(connection, "mysql://host/app")


SAFE = {
    "innodb_flush_log_at_trx_commit": "1",
    "innodb_doublewrite": "ON",
    "innodb_flush_method": "O_DIRECT",
    "sync_binlog": "0",
    "log_bin": "OFF",
}


@pytest.mark.parametrize(
    ("changed", "safe"),
    [
        ({}, True),
        ({"innodb_flush_log_at_trx_commit": "3"}, True),
        ({"innodb_flush_log_at_trx_commit": "2"}, False),
        ({"innodb_doublewrite": "OFF"}, False),
        ({"innodb_doublewrite": "fast"}, False),
        ({"innodb_doublewrite": "DETECT_ONLY"}, False),
        ({"innodb_doublewrite": "DETECT_AND_RECOVER"}, True),
        ({"innodb_flush_method": "nosync"}, False),
        ({"innodb_flush_method": "O_DIRECT_NO_FSYNC"}, False),
        ({"log_bin": "ON"}, False),
        ({"log_bin": "ON", "sync_binlog": "1"}, True),
        ({"log_bin": "ON", "sync_binlog": "100"}, False),
    ],
)
def test_mariadb_is_power_safe_only_if_everything_is_synced(
    changed: dict[str, str], safe: bool
) -> None:
    assert mariadb._is_power_safe(SAFE | changed) is safe


@pytest.mark.parametrize(
    ("error", "full"),
    [
        ((1114, "The table 'mosaik_rows' is full"), True),
        ((1030, 'Got error 28 "No space left on device" from storage engine InnoDB'), True),
        ((1030, 'Got error 122 "Internal error" from storage engine InnoDB'), False),
        ((1205, "Lock wait timeout exceeded; try restarting transaction"), False),
        ((), False),
    ],
)
def test_mariadb_dialect_recognizes_disk_full_errors(error: Any, full: bool) -> None:
    assert MariaDBDialect().is_full(Exception(*error)) is full


def test_postgres_dialect_recognizes_disk_full_error() -> None:
    from psycopg import errors

    assert PostgresDialect().is_full(errors.DiskFull())
    assert not PostgresDialect().is_full(errors.OutOfMemory())
