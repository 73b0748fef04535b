"""An administrator follows the guide: Alembic creates the tables, and the nodes' role gets few grants."""

import io
import re
from collections.abc import Iterator
from contextlib import closing, redirect_stdout
from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import StorageError, StorageUnavailable
from mosaik.storage import Change, open_storage, skip_mosaik_tables
from mosaik.storage.backends.sqlite.database import REVISION as SQLITE_REVISION
from tests.docs.pages import files
from tests.replica.snapshots.sole_voter import ONE, running
from tests.storage.support import PEER, entries, identity

pytest.importorskip("alembic")

import sqlalchemy as sa
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.config import Config
from alembic.migration import MigrationContext
from alembic.util import CommandError
from sqlalchemy.exc import DBAPIError

from tests.storage.backends.sql.application import (
    PAGE,
    connect,
    documented_sql,
    remove_guard,
    run_generated_migration,
)
from tests.storage.backends.sql.servers import ServerUnderTest, as_engine_store


@pytest.fixture(autouse=True)
def empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def role(fresh: ServerUnderTest) -> Iterator[str]:
    """Provide the URL for a role without grants, which is named like the schema."""
    is_postgres = fresh.kind.name == "postgres"
    clause = "PASSWORD" if is_postgres else "IDENTIFIED BY"
    try:
        fresh.execute(f"CREATE USER {account(fresh)} {clause} 'secret'")
    except DBAPIError as error:
        pytest.skip(f"cannot create a role: {error.orig}")
    url = sa.make_url(fresh.base).set(username=fresh.space, password="secret")
    yield url.render_as_string(hide_password=False)
    if is_postgres:
        fresh.execute(f"DROP OWNED BY {fresh.space}")
    fresh.execute(f"DROP USER {account(fresh)}")


def account(server: ServerUnderTest) -> str:
    if server.kind.name == "postgres":
        return server.space
    # MariaDB's anonymous local user would take precedence over an account for any host.
    [(user,)] = server.execute("SELECT user()")
    return f"{server.space}@'{user.partition('@')[2]}'"


def grants(server: ServerUnderTest) -> list[str]:
    lines = documented_sql(server, "Create the tables as an administrator")
    return [each.replace("raft", server.space).replace("app;", account(server)) for each in lines]


def alembic(url: str, name: str, *arguments: str, **options: Any) -> str:
    Path("alembic.ini").write_text(re.sub(r"postgresql:.*", url, files(PAGE)["alembic.ini"]))
    with redirect_stdout(io.StringIO()) as output:
        getattr(command, name)(Config("alembic.ini", stdout=output), *arguments, **options)
    return output.getvalue()


def test_alembic_upgrades_sqlite_file_and_reports_its_revision() -> None:
    alembic("sqlite:///raft.db", "upgrade", "head")
    assert alembic("sqlite:///raft.db", "current") == f"{SQLITE_REVISION} (head)\n"


@pytest.mark.parametrize("url", ["", "postgres://u:s3cret%40@h/d", "postgres://u:s3cret@h/d?a=1"])
def test_alembic_refuses_wrong_url_without_its_password(url: str) -> None:
    with pytest.raises(CommandError) as refused:
        alembic(url, "current")
    assert "s3cret" not in str(refused.value)


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("sql", [False, True])
async def test_node_runs_with_documented_grants_on_tables_made_by_alembic(
    fresh: ServerUnderTest, role: str, sql: bool, tmp_path: Path
) -> None:
    script = alembic(fresh.base, "upgrade", "head", sql=sql)
    with connect(fresh) as connection:
        for statement in script.split(";")[:-1]:
            connection.exec_driver_sql(statement)
    assert "(head)" in alembic(fresh.base, "current")
    alembic(fresh.base, "check")
    assert run_generated_migration(fresh) == []
    for grant in grants(fresh):
        fresh.execute(grant)
    for count in 1, 2:
        async with running(tmp_path / "node", storage=role) as group:
            assert (await group.execute(ONE)).result == count
            await group.snapshot()


@pytest.mark.slow
def test_every_documented_privilege_is_needed(fresh: ServerUnderTest, role: str) -> None:
    def use(name: str) -> None:
        with closing(open_storage(f"{role}&store={name}", peer=PEER)) as store:
            store.log(identity()).append(entries(1))
            commit, other = as_engine_store(store).commit, bytes([7]) * 32
            for segment in b"written", b"replaced":
                commit([Change(log=other, segments=[(1, segment)])])
            commit([Change(log=other, drop=True, meta=b"")])

    alembic(fresh.base, "upgrade", "head")
    for grant in grants(fresh):
        fresh.execute(grant)
    for number, grant in enumerate(grants(fresh)):
        privileges, _, target = grant.removeprefix("GRANT ").partition(" ON ")
        for privilege in privileges.split(", "):
            fresh.execute(f"REVOKE {privilege} ON {target.replace(' TO ', ' FROM ')}")
            with pytest.raises(StorageError):
                use(f"{privilege}{number}")
            fresh.execute(grant)
    use("all")


@pytest.mark.slow
def test_role_that_cannot_create_tables_is_told_to_run_alembic(
    fresh: ServerUnderTest, role: str
) -> None:
    access = "USAGE ON SCHEMA {}" if fresh.kind.name == "postgres" else "SELECT ON {}.*"
    fresh.execute(f"GRANT {access.format(fresh.space)} TO {account(fresh)}")
    with pytest.raises(StorageUnavailable, match="alembic upgrade head"):
        open_storage(role, peer=PEER)


@pytest.mark.slow
def test_role_that_cannot_add_the_guard_runs_on_until_an_administrator_adds_it(
    fresh: ServerUnderTest, role: str, caplog: pytest.LogCaptureFixture
) -> None:
    def warns() -> bool:
        caplog.clear()
        with closing(open_storage(role, peer=PEER)) as store:
            log = store.log(identity())
            log.append(entries(1, log.last_id))
            alembic(fresh.base, "current")  # This needs the lock for migrations.
            alembic(fresh.base, "check")
        return "could not guard" in caplog.text

    alembic(fresh.base, "upgrade", "head")
    remove_guard(fresh)
    for grant in grants(fresh):
        fresh.execute(grant)
    assert not warns()
    fresh.execute("CREATE TABLE alembic_version (version_num varchar(32))")
    if fresh.kind.name != "postgres":
        fresh.execute(f"GRANT SELECT ON {fresh.space}.* TO {account(fresh)}")
    assert warns()
    alembic(fresh.base, "upgrade", "head")
    assert not warns()
    assert run_generated_migration(fresh) == []


@pytest.mark.slow
def test_autogenerate_proposes_to_drop_the_tables_only_without_the_filter(
    fresh: ServerUnderTest, caplog: pytest.LogCaptureFixture
) -> None:
    def dropped(**options: Any) -> set[str]:
        with connect(fresh) as connection:
            context = MigrationContext.configure(connection, opts=options)
            changes = compare_metadata(context, sa.MetaData())
        return {each.name for kind, each in changes if kind == "remove_table"}

    fresh.execute("CREATE TABLE alembic_version (version_num varchar(32))")
    fresh.execute("CREATE TABLE mosaik_tiles (id int)")
    open_storage(fresh.base, peer=PEER).close()
    assert "skip_mosaik_tables" in caplog.text
    documented = re.findall(r"^\| `(\w+)`", PAGE.read_text(), re.MULTILINE)
    guard = re.findall(r"mosaik_do_not_drop_\w+", " ".join(documented_sql(fresh, "The guard")))
    assert dropped() == {*documented, *guard, "mosaik_tiles"}
    assert dropped(include_name=skip_mosaik_tables) == {"mosaik_tiles"}
