"""The guard keeps an application's generated migration from dropping the log."""

import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from bench.commits import install, wrapper_of
from mosaik.storage import open_storage
from tests.golden.previous_release.releases import PREVIOUS, require_previous
from tests.planting import skips
from tests.platforms import needs_posix
from tests.storage.support import PEER, entries, identity

pytest.importorskip("alembic")

from mosaik.storage.backends.sql_tables import guard
from tests.storage.backends.sql.application import connect, remove_guard, run_generated_migration
from tests.storage.backends.sql.servers import ServerUnderTest, as_engine_store
from tests.storage.backends.sql_tables.future_revision import NEW, add_revision


def append(server: ServerUnderTest, name="a"):
    with closing(open_storage(f"{server.base}&store={name}", peer=PEER)) as store:
        log = store.log(identity())
        log.append(entries(1, log.last_id))
        return log.last_id.index


def only_on(server, *kinds):
    if server.kind.name not in kinds:
        pytest.skip(f"this concerns only {' and '.join(kinds)}")


@pytest.mark.slow_variants
def test_no_step_of_a_generated_migration_succeeds(fresh):
    append(fresh)
    assert run_generated_migration(fresh) == []
    assert append(fresh) == 2


@pytest.mark.slow
def test_planted_open_without_the_guard_is_caught(fresh, monkeypatch):
    skips(guard.add).plant(monkeypatch)
    append(fresh)
    assert "DropTableOp mosaik_rows" in run_generated_migration(fresh)


@pytest.mark.slow
def test_nodes_that_open_existing_stores_together_all_start_and_guard_them(fresh):
    names = "abcdef"
    for name in names:
        append(fresh, name)
    for count in 2, 3, 4:
        remove_guard(fresh)
        with ThreadPoolExecutor(len(names)) as pool:
            assert {*pool.map(lambda name: append(fresh, name), names)} == {count}
        assert run_generated_migration(fresh) == []
    assert fresh.execute("SELECT version_num FROM mosaik_version") == [("0003",)]


@pytest.mark.slow
def test_adding_the_guard_fails_no_write_of_a_running_node(fresh):
    """On MySQL, the write waits for its next table only if the guard has locked two at once."""
    only_on(fresh, "mysql")
    waiting = """SELECT 1 FROM performance_schema.metadata_locks
        WHERE object_schema = :space AND lock_status = 'PENDING'"""
    append(fresh)
    remove_guard(fresh)
    with connect(fresh) as writer, ThreadPoolExecutor(1) as pool:
        writer.exec_driver_sql("BEGIN")
        writer.exec_driver_sql("UPDATE mosaik_stores SET epoch = epoch WHERE number = 0")
        opening = pool.submit(append, fresh, "b")
        while not (opening.done() or fresh.execute(waiting, space=fresh.space)):
            pass
        for table in "rows", "meta":
            writer.exec_driver_sql(f"DELETE FROM mosaik_{table} WHERE log = 'none'")
        writer.exec_driver_sql("COMMIT")
        assert opening.result() == 1


@pytest.mark.slow
def test_open_during_a_dump_does_not_wait_for_it_and_a_later_one_completes_the_guard(fresh):
    append(fresh)
    remove_guard(fresh)
    with connect(fresh) as dump:
        dump.exec_driver_sql("BEGIN")
        dump.exec_driver_sql("SELECT * FROM mosaik_rows").all()
        url = f"{fresh.base}&store=a&timeout=3000s"
        with closing(open_storage(url, peer=PEER)) as store:
            if fresh.kind.name != "postgres":
                engine = as_engine_store(store)
                with engine._translate_errors():
                    timeout = engine._connection.exec_driver_sql("SELECT @@lock_wait_timeout")
                    assert timeout.scalar() == 3000
    assert append(fresh) == 2
    assert run_generated_migration(fresh) == []


@pytest.mark.slow
def test_guard_is_added_after_the_default_collation_has_changed(fresh):
    only_on(fresh, "mariadb", "mysql")
    append(fresh)
    remove_guard(fresh)
    fresh.execute(f"ALTER DATABASE {fresh.space} CHARACTER SET ascii")
    append(fresh)
    assert run_generated_migration(fresh) == []


@pytest.mark.slow
def test_guarded_tables_are_migrated_and_stay_guarded(fresh, tmp_path, monkeypatch):
    append(fresh)
    add_revision(tmp_path, monkeypatch)
    assert append(fresh) == 2
    assert fresh.execute("SELECT version_num FROM mosaik_version") == [(NEW,)]
    assert run_generated_migration(fresh) == ["DropTableOp mosaik_later"]


@pytest.mark.slow
@pytest.mark.parametrize("is_dropped", [False, True])
def test_pg_restore_brings_back_the_log_and_the_guard(fresh, is_dropped, tmp_path):
    only_on(fresh, "postgres")
    if not (shutil.which("pg_dump") and shutil.which("pg_restore")):
        pytest.skip("pg_dump is not installed")
    append(fresh)
    options = ["--dbname", fresh.origin, "--schema", fresh.space]
    subprocess.run(["pg_dump", *options, "-Fc", "--file", tmp_path / "dump"], check=True)
    append(fresh)
    if is_dropped:
        fresh.drop()
        fresh.execute(f"CREATE SCHEMA {fresh.space}")
    options += ["--clean", "--if-exists", "--exit-on-error"]
    subprocess.run(["pg_restore", *options, tmp_path / "dump"], check=True)
    assert run_generated_migration(fresh) == []
    assert append(fresh) == 2


_PREVIOUS_RELEASE = """
import sys
from alembic import command
from alembic.config import Config
from mosaik.storage import Change, open_storage

config = Config()
config.set_main_option("script_location", "mosaik:migrations")
config.set_main_option("sqlalchemy.url", sys.argv[1].replace("%", "%%"))
command.upgrade(config, "head")
command.check(config)
engine = open_storage(sys.argv[1] + "&store=a", peer=bytes.fromhex(sys.argv[2])).shared.access.engine
for segment in b"written", b"replaced":
    engine.commit([Change(log=bytes(32), segments=[(1, segment)], meta=segment)])
engine.commit([Change(log=log, drop=True, meta=b"") for log in engine.logs()])
engine.unregister()
"""


@pytest.fixture(scope="session")
def previous(tmp_path_factory):
    require_previous()
    return install(tmp_path_factory.mktemp("previous"), PREVIOUS)


@pytest.mark.slow
@needs_posix("env")
def test_previous_release_migrates_writes_and_deletes_a_guarded_store(fresh, previous, tmp_path):
    append(fresh)
    python = [*wrapper_of(previous), sys.executable]
    program = ["-c", _PREVIOUS_RELEASE, fresh.base, bytes(PEER).hex()]
    subprocess.run([*python, *program], cwd=tmp_path, check=True)
    for table in "rows", "meta", "stores":
        assert fresh.execute(f"SELECT count(*) FROM mosaik_{table}") == [(0,)]
    assert run_generated_migration(fresh) == []
