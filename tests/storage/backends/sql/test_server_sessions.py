"""A store has one writer, and the stores in one database do not interfere with each other."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import ConfigError, StorageLocked, StorageUnavailable
from mosaik.storage import open_storage
from mosaik.storage.engine import Change
from mosaik.storage.framework import pool
from mosaik.testing.storage.backend import PEER
from tests.processes.support.forking import descriptors
from tests.storage.stores import ROOT
from tests.storage.support import OTHER, entries, identity

pytest.importorskip("sqlalchemy")

from tests.storage.backends.sql.servers import ServerUnderTest, as_engine_store

pytestmark = pytest.mark.slow


def test_lock_applies_to_every_spelling_of_the_url(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = open_storage(url, peer=PEER)
    with pytest.raises(ConfigError, match=r"timeout=30\.0 there and timeout=29\.0 here"):
        open_storage(f"{url}&timeout=29s", peer=PEER)
    with monkeypatch.context() as patch:
        patch.setattr(pool, "_table", {})  # as in another process
        with pytest.raises(
            StorageLocked, match=r"has store .* open.*end its session on the server"
        ):
            open_storage(
                url.replace("?", "/?").replace("lock_timeout=1s", "lock_timeout=0s"), peer=PEER
            )
    first.close()


def test_server_with_one_shared_session_is_refused(fresh: ServerUnderTest) -> None:
    if fresh.kind.name != "postgres":
        pytest.skip("only PostgreSQL has a single-user mode")
    fresh.execute(  # This is what PGlite answers.
        "CREATE FUNCTION pg_stat_get_activity(int) RETURNS TABLE (backend_type text) "
        "LANGUAGE sql AS $$SELECT 'standalone backend'$$"
    )
    with pytest.raises(StorageUnavailable, match="all clients share one session"):
        open_storage(f"{fresh.base}&options=-csearch_path={fresh.space},pg_catalog", peer=PEER)


#: The child reports that it exists, and runs until its standard input is closed.
FORKS = """
import os, sys
from mosaik.storage import open_storage
from tests.storage.support import OTHER, entries, identity

log = open_storage(sys.argv[1], peer=OTHER).log(identity(peer=OTHER))
log.append(entries(3))
if os.fork() == 0:
    os.write(1, b"forked\\n")
    sys.stdin.read()
    os._exit(0)
log.append(entries(2, log.last_id))
os.write(1, b"appended\\n")
os.waitpid(-1, 0)
"""


def test_forked_child_does_not_keep_the_lock_of_a_killed_node(url: str) -> None:
    """Like a multiprocessing worker, the child inherits the session's socket."""
    process = subprocess.Popen(
        [sys.executable, "-c", FORKS, url],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    with process:
        assert process.stdout is not None
        assert {process.stdout.readline(), process.stdout.readline()} == {"forked\n", "appended\n"}
        process.kill()
        assert process.wait() == -signal.SIGKILL
        store = open_storage(url, peer=OTHER)
        log = store.log(identity(peer=OTHER))
        log.append(entries(1, log.last_id))
        assert log.last_id.index == 6
        store.close()


def test_child_forked_while_connecting_has_no_copy_of_the_session(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    from sqlalchemy import Engine

    connect = Engine.connect
    children: list[int] = []

    def connect_and_fork(engine: Engine) -> Any:
        connection = connect(engine)
        if not children:
            children.append(stopped_child())
        return connection

    def stopped_child() -> int:
        if (child := os.fork()) == 0:
            os.kill(os.getpid(), signal.SIGSTOP)
            os._exit(0)
        # Also if the store does not open: the child would keep the test run's output open for ever.
        request.addfinalizer(lambda: os.waitpid(child, 0))
        request.addfinalizer(lambda: os.kill(child, signal.SIGKILL))  # This one runs first.
        os.waitpid(child, os.WUNTRACED)
        return child

    monkeypatch.setattr(Engine, "connect", connect_and_fork)
    store = open_storage(url, peer=PEER, data_dir=tmp_path)
    children.append(stopped_child())
    try:
        engine = as_engine_store(store)
        session = descriptors()[engine._dialect.socket_descriptor(engine._driver)]
        files = {name for name in descriptors().values() if name.startswith(str(tmp_path))}
        assert files, "the watermark is open"
        for child in children:
            assert not {session, *files} & set(descriptors(child).values())
    finally:
        store.close()


def test_stores_in_one_database_do_not_block_each_other(subject: ServerUnderTest) -> None:
    """One store deletes to the end of its log, next to where the other inserts."""
    urls = [f"{subject.base}&timeout=1s&store=neighbour-{n}" for n in range(2)]
    peers = [PEER, OTHER]
    both = [open_storage(url, peer=peer) for url, peer in zip(urls, peers, strict=True)]
    engines = [as_engine_store(each) for each in both]
    log = bytes([7]) * 32
    with engines[0]._transaction(), engines[1]._transaction():
        for engine in engines:
            engine._apply(engine._connection, Change(log=log, drop=True))
        for engine in engines:
            engine._apply(engine._connection, Change(log=log, segments=[(1, b"row")]))
    for each in both:
        each.close()


@pytest.mark.parametrize("option", ["timeout=0", "timeout=120min", "lock_timeout=7200"])
@pytest.mark.parametrize("scheme", ["postgresql", "mariadb"])
def test_out_of_range_timeout_is_refused(scheme: str, option: str) -> None:
    with pytest.raises(ConfigError, match="timeout must be between"):
        open_storage(f"{scheme}://host/database?{option}", peer=PEER)
