"""A store in the application's database, given by the application's URL or engine."""

import os
import shutil
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from mosaik.cli import main
from mosaik.errors import ConfigError, StorageError, StorageUnavailable
from mosaik.storage import Store, open_storage
from mosaik.storage.server_url import engine_url
from mosaik.testing import free_ports
from tests.etcd.certificates import Authority
from tests.replica.snapshots.sole_voter import ONE, running
from tests.storage.support import PEER, entries, identity

pytest.importorskip("sqlalchemy")
pytest.importorskip("psycopg")
pytest.importorskip("pymysql")

import sqlalchemy as sa

from tests.storage.backends.sql.servers import (
    KINDS,
    NoServer,
    PrivateServer,
    ServerUnderTest,
    as_engine_store,
    start_private_server,
)
from tests.storage.backends.sql.sessions import kill_session
from tests.support.probes import replica_of

pytestmark = pytest.mark.real_time


@pytest.fixture
def engine(fresh: ServerUnderTest) -> Iterator[sa.Engine]:
    """Provide an engine with a pool of one connection, whose URL alone does not log in."""
    url = sa.make_url(fresh.base).set(drivername=fresh.kind.driver, query={})
    arguments = {"user": url.username}
    options: dict[str, Any] = {}
    if fresh.kind.name == "postgres":
        arguments["options"] = "-c synchronous_commit=off"
        options["mosaik_schema"] = fresh.space
    made = sa.create_engine(
        url.set(username="stranger"), connect_args=arguments, pool_size=1, max_overflow=0
    )
    yield made.execution_options(**options)
    made.dispose()


def open_through(engine: sa.Engine, **options: Any) -> Store:
    url = engine_url(engine.execution_options(**options))
    assert url is not None
    return open_storage(url, peer=PEER)


def append_one(url: str, data_dir: Path | None = None) -> int:
    with closing(open_storage(url, peer=PEER, data_dir=data_dir)) as store:
        log = store.log(identity())
        log.append(entries(1, log.last_id))
        return log.last_id.index


@pytest.mark.slow_variants
async def test_group_on_engine_reconnects_and_continues_by_url(
    fresh: ServerUnderTest, engine: sa.Engine, tmp_path: Path
) -> None:
    pool = engine.pool
    with engine.connect() as application:  # The pool is exhausted.
        async with running(tmp_path, storage=engine) as group:
            await group.execute(ONE)
            opened = replica_of(group).opened
            assert opened is not None
            store = opened._writer.store
            assert store.describe().settings.get("synchronous_commit", "on") == "on"
            with as_engine_store(store)._in_use:
                kill_session(fresh, store)
            assert (await group.execute(ONE)).result == 2
        assert application.scalar(sa.text("SELECT 1")) == 1
    assert engine.pool is pool
    other_spelling = fresh.base.replace("postgresql:", "postgres:").replace("mariadb:", "mysql:")
    async with running(tmp_path, storage=other_spelling) as group:
        assert (await group.execute(ONE)).result == 3
    assert len([*tmp_path.glob("*.watermark")]) == 1


@pytest.mark.slow
def test_store_is_shared_only_through_the_same_engine(engine: sa.Engine) -> None:
    with closing(open_through(engine, mosaik_store="shared")):
        open_through(engine, mosaik_store="shared").close()
        other = sa.create_engine(engine.url, execution_options=engine.get_execution_options())
        with pytest.raises(ConfigError, match="another engine"):
            open_through(other, mosaik_store="shared")


@pytest.mark.parametrize(
    ("url", "remedy"),
    [("sqlite://", "SqliteLogStore"), ("postgresql+psycopg_async://h/d", "pass its URL")],
)
def test_unsupported_engine_is_refused_with_remedy(url: str, remedy: str) -> None:
    with pytest.raises(ConfigError, match=remedy):
        engine_url(sa.create_engine(url))


def test_engine_whose_hook_raises_is_named_as_the_cause() -> None:
    engine = sa.create_engine("postgresql+psycopg://app@127.0.0.1/shop")

    @sa.event.listens_for(engine, "do_connect")
    def fetch_token(*_):
        raise KeyError("TOKEN")

    with pytest.raises(StorageUnavailable, match="engine cannot connect: KeyError: 'TOKEN'"):
        open_through(engine, mosaik_store="hook")


@pytest.mark.parametrize("subject", ["mariadb"], indirect=True)
@pytest.mark.parametrize(
    ("arguments", "remedy"),
    [({"client_flag": 0}, "FOUND_ROWS"), ({"database": None}, "select no database")],
)
def test_pymysql_engine_with_unusable_arguments_is_refused(subject, arguments, remedy) -> None:
    url = sa.make_url(subject.base).set(drivername=subject.kind.driver, query={})
    with pytest.raises(ConfigError, match=remedy):
        open_through(sa.create_engine(url, connect_args=arguments), mosaik_store="arguments")


@pytest.mark.slow
async def test_tools_find_the_store_through_the_data_directory(
    fresh: ServerUnderTest, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    node = tmp_path / "node"
    url = fresh.url(tmp_path)
    base = fresh.base.replace(fresh.kind.scheme, fresh.kind.driver, 1)

    def run(*arguments: str) -> str:
        assert main(["log", *arguments, "--data-dir", str(node)]) == 0
        return capsys.readouterr().out

    async with running(node, storage=url) as group:
        await group.execute(ONE)
    name = url.rpartition("&")[2]
    assert name in run("inspect", base)
    run("verify", base)
    run("dump", base)
    run("backup", base, str(tmp_path / "backup"))
    run("copy", base, "sqlite")
    async with running(node, storage="sqlite"):
        pass
    run("copy", "sqlite", base)
    assert name not in run("inspect", base), "only the node's key names this store"
    assert "new store id" in run("reset", base, "--yes")


@pytest.mark.slow
async def test_reset_of_the_former_url_spares_the_store_in_use(
    fresh: ServerUnderTest, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    node = tmp_path / "node"
    moved = fresh.url(tmp_path)
    async with running(node, storage=fresh.base):
        pass
    assert main(["log", "copy", fresh.base, moved, "--data-dir", str(node)]) == 0
    async with running(node, storage=moved) as group:
        await group.execute(ONE)
    assert main(["log", "reset", fresh.base, "--yes", "--data-dir", str(node)]) != 0
    assert "name the one to discard" in capsys.readouterr().err
    assert main(["log", "reset", moved, "--yes", "--data-dir", str(node)]) == 0


def start(name: str) -> PrivateServer:
    try:
        return start_private_server(KINDS[name])
    except NoServer as reason:
        pytest.skip(str(reason))


@pytest.fixture(params=sorted(KINDS))
def private(request: pytest.FixtureRequest) -> Iterator[PrivateServer]:
    server = start(request.param)
    yield server
    server.stop()


@pytest.mark.slow
def test_engine_store_times_out_on_a_stopped_server(private: PrivateServer) -> None:
    engine = sa.create_engine(sa.make_url(private.url).set(drivername=private.kind.driver))
    with closing(open_through(engine, mosaik_store="stopped", mosaik_timeout=1)) as store:
        log = store.log(identity())
        is_postgres = private.kind.name == "postgres"
        pid = as_engine_store(store)._driver.info.backend_pid if is_postgres else private.pid
        os.kill(pid, signal.SIGSTOP)
        try:
            if not is_postgres:  # Its threads stop one by one.
                os.waitpid(pid, os.WUNTRACED)
            with pytest.raises(StorageError, match="lost"):
                log.append(entries(1))
        finally:
            os.kill(pid, signal.SIGCONT)


@pytest.mark.slow
def test_store_opens_through_socket_and_mutual_tls(private: PrivateServer) -> None:
    directory = private.directory
    authority, stranger = Authority(directory), Authority(directory, "stranger")
    own, client = authority.issue("server", host="db.example"), authority.issue("mosaik")
    for key in own, client:
        Path(key).chmod(0o600)
    if private.user:
        shutil.chown(own, private.user)
    if private.kind.name == "postgres":
        (directory / "data/pg_hba.conf").write_text("local all all trust\nhostssl all all all cert")
        settings = f"ssl=on ssl_cert_file={own} ssl_key_file={own} ssl_ca_file={authority.file}"
        socket = f"postgres://mosaik@/postgres?host={directory}&port={private.port}"
        anonymous = f"{private.url}?sslmode=verify-full&sslrootcert={authority.file}"
        tls = f"{anonymous}&sslcert={client}&sslkey={client}"
    else:
        (directory / "init").write_text(
            "CREATE USER app@localhost REQUIRE X509;\nGRANT ALL ON test.* TO app@localhost;\n"
        )
        settings = (
            f"ssl-cert={own} ssl-key={own} ssl-ca={authority.file} init-file={directory}/init"
        )
        socket = f"mysql://root@/test?unix_socket={directory}/socket&charset=utf8"
        anonymous = f"{private.url.replace('root', 'app')}?ssl_ca={authority.file}"
        tls = f"{anonymous}&ssl_cert={client}&ssl_key={client}"
    private.kill()
    private.settings = settings.split()
    private.start()
    assert [append_one(socket), append_one(tls)] == [1, 2]
    wrong = [
        anonymous,
        tls.replace(authority.file, stranger.file),
        tls.replace(authority.file, "missing.pem"),
        tls.replace("127.0.0.1", "localhost"),
    ]
    if private.kind.name != "postgres":
        wrong.append(tls.replace(f"ssl_ca={authority.file}", "ssl_verify_cert=true"))
    for each in wrong:
        with pytest.raises(StorageUnavailable) as refused:
            append_one(each)
        assert not refused.value.is_transient


@pytest.mark.slow
def test_several_hosts_lead_to_the_primary_before_and_after_a_promotion(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    primary = start("postgres")
    request.addfinalizer(primary.stop)
    standby = start("postgres")
    request.addfinalizer(standby.stop)
    standby.kill()
    standby.settings = ["default_transaction_read_only=on"]
    standby.start()
    ports = *free_ports(1), standby.port, primary.port
    url = f"postgres://mosaik@{','.join(f'127.0.0.1:{port}' for port in ports)}/postgres"
    assert append_one(url, tmp_path) == 1
    primary.kill()
    with pytest.raises(StorageUnavailable) as refused:
        append_one(url, tmp_path)
    assert refused.value.is_transient
    standby.kill()
    shutil.rmtree(standby.directory / "data")
    (primary.directory / "data").rename(standby.directory / "data")
    standby.settings = []
    standby.start()
    assert append_one(url, tmp_path) == 2
    with pytest.raises(ConfigError, match="pg_temp"):
        append_one(f"{url}?options=-csearch_path=pg_temp")
