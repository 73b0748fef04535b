"""Stores on database servers: the conformance rules, epochs, lost connections, and the schema."""

import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from mosaik.cli import main
from mosaik.errors import (
    ConfigError,
    StorageFull,
    StorageLocked,
    StorageLost,
    StorageMismatch,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.primitives.entry import EntryKind, seal
from mosaik.storage import Capability, StorageURL, open_existing, open_storage
from mosaik.storage.server_url import normalize
from mosaik.testing.storage import Rule, RuleOutcome, rules, run_rule
from mosaik.testing.storage.backend import PEER
from tests.storage.support import OTHER, entries, identity
from tests.testing.storage.framework_rules import ENGINE_RULES

pytest.importorskip("sqlalchemy")
pytest.importorskip("psycopg")
pytest.importorskip("pymysql")

from sqlalchemy.exc import DBAPIError

from mosaik.storage.backends.sql import server as sql_server
from mosaik.storage.backends.sql.mariadb import MariaDBDialect
from mosaik.storage.backends.sql.postgres import PostgresDialect
from mosaik.storage.backends.sql.server import ServerEngine
from mosaik.storage.backends.sql_tables import schema
from mosaik.storage.framework import pool
from mosaik.storage.framework.store import EngineStore
from tests.storage.backends.sql.servers import ServerUnderTest
from tests.storage.backends.sql.sessions import kill_session, session_of
from tests.storage.backends.sql_tables.future_revision import add_revision


@pytest.mark.slow
@pytest.mark.parametrize("rule", [*rules(), *ENGINE_RULES], ids=lambda rule: rule.id)
def test_server_backend_passes_rule(rule: Rule, subject: ServerUnderTest) -> None:
    result = run_rule(rule, subject)
    if result.outcome in {RuleOutcome.NOT_VERIFIED, RuleOutcome.NOT_APPLICABLE}:
        pytest.skip(f"{rule}: {result.outcome}: {result.detail}")
    assert result.outcome is RuleOutcome.PASSED, f"{rule}\n{result.detail}"


# -- one writer -----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_write_with_superseded_epoch_fails_and_writes_nothing(
    subject: ServerUnderTest, url: str
) -> None:
    """As if the server had ended the session and let another process open the store."""
    store = open_storage(url, peer=PEER)
    log = store.log(identity(peer=PEER))
    log.append(entries(3))
    subject.execute("UPDATE mosaik_stores SET epoch = epoch + 1")
    with pytest.raises(
        StorageLocked, match=r"another process has opened store .* nothing was written"
    ):
        log.append(entries(1, log.last_id))
    with pytest.raises(StoragePoisoned):
        log.append(entries(1, log.last_id))
    store.close()
    store = open_storage(url, peer=PEER)
    assert store.log(identity(peer=PEER)).last().index == 3
    store.close()


@pytest.mark.slow_variants
def test_planted_bug_without_epoch_check_writes_despite_superseded_epoch(
    subject: ServerUnderTest, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_storage(url, peer=PEER)
    log = store.log(identity(peer=PEER))

    def unchecked(self: ServerEngine, changes: Any) -> None:
        with self._transaction():
            for change in changes:
                self._apply(self._connection, change)

    monkeypatch.setattr(ServerEngine, "commit", unchecked)
    subject.execute("UPDATE mosaik_stores SET epoch = epoch + 1")
    log.append(entries(1))
    store.close()


@pytest.mark.slow
def test_epoch_stops_first_writer_even_without_the_lock(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the lock disabled, both opens succeed, and only the epoch stops the first from writing."""

    def always(*_: object) -> bool:
        return True

    for server in (PostgresDialect, MariaDBDialect):
        monkeypatch.setattr(server, "try_lock", always)
    first = open_storage(url, peer=PEER)
    log = first.log(identity(peer=PEER))
    with monkeypatch.context() as patch:
        patch.setattr(pool, "_table", {})  # as in another process
        second = open_storage(url, peer=PEER)
        with pytest.raises(StorageLocked):
            log.append(entries(1))
        second.close()
    first.close()


@pytest.mark.slow
def test_nodes_with_the_same_url_get_separate_stores(subject: ServerUnderTest) -> None:
    mine, theirs = open_storage(subject.base, peer=PEER), open_storage(subject.base, peer=OTHER)
    mine.log(identity(peer=PEER)).append(entries(3))
    log = theirs.log(identity(peer=OTHER))
    assert log.last().index == 0
    log.append(entries(5))
    assert mine.log(identity(peer=PEER)).last().index == 3
    mine.close()
    theirs.close()


@pytest.mark.slow
def test_open_existing_requires_the_name_of_an_existing_store(
    subject: ServerUnderTest, url: str
) -> None:
    open_storage(url, peer=PEER).close()
    open_existing(url).close()
    with pytest.raises(ConfigError, match="name one with"):
        open_existing(subject.base)
    with pytest.raises(StorageUnavailable, match="there is no store"):
        open_existing(f"{subject.base}&store=missing")
    assert not subject.execute("SELECT 1 FROM mosaik_stores WHERE name = 'missing'")


# -- lost connections ------------------------------------------------------------------------------


@pytest.mark.slow
def test_write_after_lost_session_poisons_store_and_writes_nothing(
    subject: ServerUnderTest, url: str
) -> None:
    store = open_storage(url, peer=PEER)
    log = store.log(identity(peer=PEER))
    log.append(entries(3))
    kill_session(subject, store)
    with pytest.raises(StoragePoisoned, match="open the store again"):
        log.append(entries(1, log.last_id))
    reopened = open_storage(url, peer=PEER)
    assert reopened.log(identity(peer=PEER)).last().index == 3
    reopened.close()
    store.close()


@pytest.mark.slow
def test_lost_commit_response_poisons_store_although_commit_succeeded(
    subject: ServerUnderTest, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_storage(url, peer=PEER)
    log = store.log(identity(peer=PEER))
    connection = session_of(store)
    execute: Callable[[str], Any] = connection.exec_driver_sql

    def lose_commit_response(statement: str) -> Any:
        answer = execute(statement)
        if statement == "COMMIT":
            kill_session(subject, store)
            raise DBAPIError(
                statement, None, OSError("connection reset"), connection_invalidated=True
            )
        return answer

    monkeypatch.setattr(connection, "exec_driver_sql", lose_commit_response)
    with pytest.raises(StoragePoisoned):
        log.append(entries(3))
    reopened = open_storage(url, peer=PEER)
    assert reopened.log(identity(peer=PEER)).last().index == 3  # the commit succeeded
    reopened.close()
    store.close()


@pytest.mark.slow_variants
def test_driver_error_does_not_leak_entry_data(
    subject: ServerUnderTest, url: str, caplog: pytest.LogCaptureFixture
) -> None:
    """By default a driver's error quotes the statement's values, which are the application's commands."""
    store = open_storage(url, peer=PEER)
    log = store.log(identity(peer=PEER))
    subject.execute("ALTER TABLE mosaik_rows RENAME TO mosaik_hidden")
    try:
        secret = seal(EntryKind.COMMAND, 1, 1, 0, b"kit-secret", 0)
        with pytest.raises(StoragePoisoned) as raised:
            log.append([secret])
    finally:
        subject.execute("ALTER TABLE mosaik_hidden RENAME TO mosaik_rows")
    store.close()
    trace = "".join(traceback.format_exception(raised.value))
    assert "mosaik_rows" in caplog.text
    assert "INSERT" not in caplog.text
    assert "kit-secret" not in trace
    assert "[parameters:" not in trace


@pytest.mark.slow_variants
@pytest.mark.parametrize("gone", [False, True], ids=["refused", "session lost"])
def test_full_disk_is_retryable_unless_the_session_is_lost(
    subject: ServerUnderTest, url: str, monkeypatch: pytest.MonkeyPatch, gone: bool
) -> None:
    store = open_storage(url, peer=PEER)
    log = store.log(identity(peer=PEER))
    log.append(entries(3))

    class DiskFull(Exception):
        sqlstate = "53100"

    def full(*_: Any) -> None:
        raise DBAPIError("INSERT", None, DiskFull(1021, "Disk full"), connection_invalidated=gone)

    with monkeypatch.context() as patch:
        patch.setattr(PostgresDialect, "conditional_insert", MariaDBDialect.conditional_insert)
        patch.setattr(ServerEngine, "_apply", full)
        with pytest.raises(StoragePoisoned if gone else StorageFull):
            log.append(entries(1, log.last_id))
    if not gone:
        log.append(entries(1, log.last_id))  # the disk has space again
        assert log.last().index == 4
    store.close()


# -- settings, URLs and schema ---------------------------------------------------------------------


def test_describe_reports_the_server_settings(subject: ServerUnderTest, url: str) -> None:
    store = open_storage(url, peer=PEER)
    described = store.describe()
    store.close()
    if subject.kind.name == "postgres":
        assert described.settings["synchronous_commit"] == "on"
        assert {"fsync", "full_page_writes"} < described.settings.keys()
    else:
        assert {"innodb_flush_log_at_trx_commit", "innodb_doublewrite"} < described.settings.keys()
    assert Capability.KILL_SAFE in described.capabilities


def test_connection_error_names_the_url_without_its_password(subject: ServerUnderTest) -> None:
    where = normalize(StorageURL.parse(subject.base))
    wrong = f"{where.scheme}://user:kit-secret@127.0.0.1:1/nowhere?timeout=2s"
    with pytest.raises(StorageUnavailable) as raised:
        open_storage(wrong, peer=PEER)
    assert "kit-secret" not in str(raised.value)
    assert f"{where.scheme}://***@127.0.0.1:1/nowhere" in str(raised.value)


@pytest.mark.parametrize("scheme", ["postgresql", "mariadb"])
def test_url_without_database_is_refused(scheme: str) -> None:
    with pytest.raises(
        ConfigError, match=f"names no database; write {scheme}://user@host/database"
    ):
        open_storage(f"{scheme}://host", peer=PEER)
    with pytest.raises(ConfigError, match="names no database"):
        open_storage(scheme, peer=PEER)


@pytest.mark.slow
def test_open_refuses_newer_schema(subject: ServerUnderTest, url: str) -> None:
    open_storage(url, peer=PEER).close()
    [(now,)] = subject.execute("SELECT version_num FROM mosaik_version")
    subject.execute("UPDATE mosaik_version SET version_num = '9999'")
    try:
        with pytest.raises(StorageMismatch, match="schema 9999"):
            open_storage(url, peer=PEER)
    finally:
        subject.execute("UPDATE mosaik_version SET version_num = :now", now=now)


@pytest.mark.slow
def test_open_migrates_older_schema(
    subject: ServerUnderTest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fresh = ServerUnderTest(subject.kind, subject.origin)
    try:
        open_storage(fresh.url(tmp_path), peer=PEER).close()
        add_revision(tmp_path, monkeypatch)
        open_storage(fresh.url(tmp_path), peer=PEER).close()
        assert fresh.execute("SELECT version_num FROM mosaik_version") == [(schema.REVISIONS[-1],)]
        assert fresh.execute("SELECT number FROM mosaik_later") == [(7,)]
    finally:
        fresh.close()


def test_read_after_lost_session_fails_instead_of_reconnecting(
    subject: ServerUnderTest, url: str
) -> None:
    store = open_storage(url, peer=PEER)
    log = store.log(identity(peer=PEER))
    log.append(entries(3))
    kill_session(subject, store)
    for _ in range(2):
        with pytest.raises(StoragePoisoned, match="the connection to the server was lost"):
            log.get_range(1, 3)
    store.close()


@pytest.mark.slow
def test_store_with_silently_lost_session_is_reopened_rather_than_shared(
    subject: ServerUnderTest, url: str
) -> None:
    """Another group of the same node opens the store, which an idle group believes to have open."""
    idle = open_storage(url, peer=PEER)
    idle.log(identity(peer=PEER)).append(entries(3))
    kill_session(subject, idle)
    other = open_storage(url, peer=PEER)
    assert other.log(identity(peer=PEER)).last().index == 3
    with pytest.raises(StorageLost):
        idle.log(identity(peer=PEER))
    other.close()
    idle.close()


@pytest.mark.slow_variants
def test_check_poisons_store_with_superseded_epoch(
    subject: ServerUnderTest, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle = open_storage(url, peer=PEER)
    store = getattr(handle, "shared", handle)
    assert isinstance(store, EngineStore)
    store.check()
    subject.execute("UPDATE mosaik_stores SET epoch = epoch + 1")
    with pytest.raises(StorageLocked, match="another process has opened"):
        store.check()
    assert store.poisoned
    handle.close()


@pytest.mark.slow_variants
def test_long_range_is_read_in_bounded_pages(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A range is never fetched whole: the segments' lengths are fetched first."""
    monkeypatch.setattr(sql_server, "_MAX_SEGMENTS_PER_READ", 4)
    store = open_storage(url, peer=PEER)
    log = store.log(identity(peer=PEER))
    written = entries(64, size=30_000)
    log.append(written)
    assert log.get_range(1, 64) == written
    store.close()


# -- tools ----------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_log_copy_moves_a_store_to_a_server_and_back(
    subject: ServerUnderTest, tmp_path: Path
) -> None:
    """The server's URL need not name the store, which defaults to the source's peer id."""
    node = b"m" * 32  # no other test uses this peer's store
    source, target = f"sqlite://{tmp_path}/a.db", f"sqlite://{tmp_path}/b.db"
    store = open_storage(source, peer=node)
    store.log(identity(peer=node)).append(entries(300))
    store.close()
    assert main(["log", "copy", source, subject.base]) == 0
    named = f"{subject.base}&store={node[:5].hex()}"
    assert main(["log", "verify", named]) == 0
    assert main(["log", "copy", named, target]) == 1, (
        "a rollback cannot be ruled out without the watermark"
    )
    assert main(["log", "copy", named, target, "--data-dir", str(tmp_path)]) == 0
    for url in (source, target):
        store = open_storage(url, peer=node)
        assert store.log(identity(peer=node)).get_range(0, 999) == entries(300)
        store.close()
