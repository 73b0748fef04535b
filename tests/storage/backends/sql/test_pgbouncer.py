"""PostgreSQL behind PgBouncer: session pooling works, and the other pool modes are refused."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Generator, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from mosaik.errors import StorageError, StorageLocked, StorageUnavailable
from mosaik.storage import Capability, StorageURL, open_storage
from mosaik.storage.registry import open_existing
from mosaik.testing import free_ports
from tests.storage.durability.restarts import add, refusal
from tests.storage.support import PEER, entries, identity

pytest.importorskip("sqlalchemy")
pytest.importorskip("psycopg")

import psycopg

from tests.storage.backends.sql.servers import KINDS, ServerUnderTest, as_engine_store, find_or_skip

PGBOUNCER = shutil.which("pgbouncer") or shutil.which("pgbouncer", path="/usr/sbin")
pytestmark = pytest.mark.skipif(PGBOUNCER is None, reason="pgbouncer is not installed")


@pytest.fixture
def server() -> Iterator[ServerUnderTest]:
    made = ServerUnderTest(KINDS["postgres"], *find_or_skip(KINDS["postgres"]))
    yield made
    made.close()


@contextmanager
def pooled(url: str, *settings: str) -> Generator[str]:
    """Run PgBouncer in front of a store's server; yield the store's URL through it."""
    direct, port = StorageURL.parse(url), free_ports(1)[0]
    password = direct.password or "hunter2"
    # Sessions do not flush their commits unless the store overrides this setting.
    target = (
        f"host={direct.host} port={direct.port or 5432} connect_query='SET synchronous_commit=off'"
    )
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o755)  # PgBouncer refuses to run as root
        (directory / "users").write_text(f'"{direct.user}" "{password}"\n')
        lines = ["[databases]", f"{direct.path.strip('/')} = {target}", "[pgbouncer]"]
        lines += ["listen_addr = 127.0.0.1", f"listen_port = {port}", "unix_socket_dir ="]
        lines += ["auth_type = trust", f"auth_file = {directory}/users", "log_connections = 0"]
        (directory / "pool.ini").write_text("\n".join([*lines, *settings, ""]))
        with subprocess.Popen(
            [str(PGBOUNCER), str(directory / "pool.ini")],
            user="nobody" if os.geteuid() == 0 else None,
            stderr=subprocess.PIPE,
        ) as process:
            try:
                assert process.stderr is not None
                assert any(b"process up" in line for line in process.stderr)
                yield replace(direct, host="127.0.0.1", port=port, password=password).text(
                    password=True
                )
            finally:
                process.kill()


def client(url: str) -> psycopg.Connection[Any]:
    """Connect as another application, inside a transaction so that the connection holds a session."""
    connection = psycopg.connect(url.partition("?")[0])
    connection.execute("SELECT 1")
    return connection


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["", "ignore_startup_parameters = options"])
def test_session_pooling_finds_the_log_in_its_schema(
    setting: str, server: ServerUnderTest, tmp_path: Path
) -> None:
    assert add(tmp_path, server.base) == 1
    with pooled(server.base, setting) as url:
        assert add(tmp_path, url) == 2
        error = refusal(tmp_path, f"{url}&store=another")
    recorded = "".join(path.read_text() for path in (tmp_path / "manifest").iterdir())
    assert str(StorageURL.parse(url).port) in recorded
    assert StorageURL.parse(url).password not in recorded + str(error)
    assert add(tmp_path, server.base) == 3


def test_session_pooling_keeps_durability_and_the_lock(
    server: ServerUnderTest, tmp_path: Path
) -> None:
    direct = server.url(tmp_path).replace("lock_timeout=1s", "lock_timeout=0s")
    with pooled(direct) as url, closing(open_storage(url, peer=PEER)) as store:
        assert store.describe().settings["synchronous_commit"] == "on"
        assert Capability.KILL_SAFE in store.describe().capabilities
        with pytest.raises(StorageLocked):
            open_existing(direct)


@pytest.mark.slow
def test_session_pool_of_one_session_is_enough(server: ServerUnderTest, tmp_path: Path) -> None:
    with pooled(server.base, "default_pool_size = 1") as url:
        assert add(tmp_path, url) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "idle"),
    [
        (["pool_mode = transaction"], 0),
        (["pool_mode = transaction"], 3),
        (["pool_mode = transaction", "server_round_robin = 1"], 2),
        (["pool_mode = transaction", "default_pool_size = 1"], 0),
        (["pool_mode = statement"], 0),
    ],
)
def test_shared_sessions_are_refused_before_anything_is_changed(
    settings: list[str], idle: int, server: ServerUnderTest, tmp_path: Path
) -> None:
    with pooled(server.url(tmp_path), *settings) as url:
        with ExitStack() as clients:
            for _ in range(idle):
                clients.enter_context(client(url))
        with pytest.raises(StorageUnavailable, match=r"transaction pooling.*pool_mode = session"):
            open_storage(url, peer=PEER)
        with psycopg.connect(url.partition("?")[0], autocommit=True) as next_client:
            assert server.space not in str(next_client.execute("SHOW search_path").fetchall())


@pytest.fixture
def inconclusive_probe(monkeypatch):
    def own_backend(driver, *_):
        return int(driver.execute("SELECT pg_backend_pid()").fetchall()[0][0])

    monkeypatch.setattr("mosaik.storage.backends.sql.postgres._pooled_backend", own_backend)


@pytest.mark.usefixtures("inconclusive_probe")
@pytest.mark.parametrize("is_prepared", [False, True])
def test_write_in_another_session_fails_if_the_probe_was_inconclusive(
    server, tmp_path, is_prepared
):
    with (
        pooled(server.url(tmp_path), "pool_mode = transaction") as url,
        closing(open_storage(url, peer=PEER)) as store,
    ):
        log = store.log(identity())
        if not is_prepared:
            as_engine_store(store)._driver.prepare_threshold = None
        with client(url), pytest.raises(StorageError):
            log.append(entries(1))
        assert "transaction pooling" in str(store.poisoned)


@pytest.mark.slow
@pytest.mark.usefixtures("inconclusive_probe")
def test_read_in_another_session_fails_if_the_probe_was_inconclusive(server, tmp_path):
    with (
        pooled(server.url(tmp_path), "pool_mode = transaction") as url,
        closing(open_storage(url, peer=PEER)) as store,
        client(url),
        pytest.raises(StorageUnavailable, match="transaction pooling"),
    ):
        as_engine_store(store).logs()
