"""The errors for a PostgreSQL server that waits for a standby or is one, and their remedies."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from mosaik.errors import StorageLocked, StorageLost, StorageUnavailable
from mosaik.storage import open_storage
from mosaik.testing import free_ports
from tests.storage.support import PEER

pytest.importorskip("sqlalchemy")
pytest.importorskip("psycopg")

import psycopg

from tests.storage.backends.sql.servers import KINDS, NoServer, PrivateServer, start_private_server

pytestmark = pytest.mark.slow


@pytest.fixture
def server() -> Iterator[PrivateServer]:
    try:
        started = start_private_server(KINDS["postgres"])
    except NoServer as reason:
        pytest.skip(str(reason))
    yield started
    started.stop()


def execute(server: PrivateServer, *statements: str) -> None:
    with psycopg.connect(server.url, autocommit=True) as admin:
        for each in statements:
            admin.execute(each.encode())


def open_and_close(url: str, directory: Path) -> None:
    open_storage(url, peer=PEER, data_dir=directory).close()


@pytest.mark.parametrize("has_tables", [True, False])
def test_open_names_the_missing_synchronous_standby_and_works_after_the_remedy(
    server: PrivateServer, tmp_path: Path, has_tables: bool
) -> None:
    if has_tables:
        open_and_close(server.url, tmp_path)
    execute(server, "ALTER SYSTEM SET synchronous_standby_names = 'absent'")
    server.kill()  # Unlike a reload, a restart shows when the setting is in force.
    server.start()
    url = f"{server.url}?timeout=3s"
    with pytest.raises(StorageLost, match="synchronous standby"):
        open_and_close(url, tmp_path)
    with pytest.raises(StorageLocked, match="its commit waits for a synchronous standby") as held:
        open_and_close(url, tmp_path)
    assert held.value.is_transient
    remedy = re.search(r"run (ALTER .*) and then (SELECT \S+)", str(held.value))
    assert remedy is not None
    execute(server, *remedy.groups())
    open_and_close(f"{server.url}?lock_timeout=30s", tmp_path)


@pytest.mark.parametrize("has_other_host", [False, True])
def test_open_says_that_the_server_is_a_standby_and_works_after_its_promotion(
    server: PrivateServer, tmp_path: Path, has_other_host: bool
) -> None:
    url = server.url
    if has_other_host:
        url = f"postgresql://mosaik@127.0.0.1:{server.port},127.0.0.1:{free_ports(1)[0]}/postgres"
    open_and_close(url, tmp_path)
    server.kill()
    (server.directory / "data" / "standby.signal").touch()
    server.start()
    with pytest.raises(StorageUnavailable, match=r"is a standby.*promote") as refused:
        open_and_close(url, tmp_path)
    assert refused.value.is_transient
    execute(server, "SELECT pg_promote()")
    open_and_close(url, tmp_path)
