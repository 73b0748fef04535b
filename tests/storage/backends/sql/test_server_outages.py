"""A group outlasts a database server that is down, refuses writes, or keeps a dead session."""

from contextlib import closing
from pathlib import Path

import pytest

from mosaik.errors import GroupTerminated, StorageLocked
from mosaik.replica import lifecycle
from mosaik.storage import open_storage
from mosaik.storage.framework import pool
from mosaik.testing import free_ports
from tests.replica.snapshots.sole_voter import ONE, running
from tests.replica.troubles import until_retried
from tests.storage.support import PEER

pytest.importorskip("sqlalchemy")

from tests.storage.backends.sql.servers import ServerUnderTest, as_engine_store
from tests.support.probes import counters_of, replica_of

pytestmark = pytest.mark.real_time


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lifecycle, "_MAX_BACKOFF", 0.01)


@pytest.mark.slow
async def test_start_waits_for_server_that_is_down(
    subject: ServerUnderTest, tmp_path: Path
) -> None:
    url = subject.kind.url(*free_ports(1))
    async with running(tmp_path, storage=url, online=False) as group:
        await until_retried(group, "store_failures")


async def test_start_with_unknown_user_fails(url: str, tmp_path: Path) -> None:
    wrong = f"{url.partition(':')[0]}://stranger:wrong@{url.partition('@')[2]}"
    async with running(tmp_path, storage=wrong, online=False) as group:
        with pytest.raises(GroupTerminated, match="database error"):
            await group.when().online()


@pytest.mark.slow
async def test_group_outlasts_sessions_that_turn_read_only(url: str, tmp_path: Path) -> None:
    scope = "SESSION CHARACTERISTICS AS" if url.startswith("postgres") else "SESSION"
    async with running(tmp_path, storage=url, url="file") as group:
        for count in range(1, lifecycle.MAX_FAILURES + 2):
            opened = replica_of(group).opened
            assert opened is not None
            engine = as_engine_store(opened._writer.store)
            with engine._translate_errors():
                engine._connection.exec_driver_sql(f"SET {scope} TRANSACTION READ ONLY")
            assert (await group.execute(ONE)).result == count
        assert counters_of(group).store_failures > lifecycle.MAX_FAILURES


@pytest.mark.slow
def test_idle_store_keeps_its_lock_until_its_process_falls_silent(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def take_over(seconds: int) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(pool, "_table", {})  # as in another process
            open_storage(
                url.replace("lock_timeout=1s", f"lock_timeout={seconds}s"), peer=PEER
            ).close()

    with closing(open_storage(f"{url}&timeout=8s", peer=PEER)) as first:
        with pytest.raises(StorageLocked, match="Stop that process") as refused:
            take_over(9)
        assert not refused.value.is_transient
        with as_engine_store(first)._translate_errors():  # This holds back the pings.
            with pytest.raises(StorageLocked, match="has been silent") as refused:
                take_over(3)
            assert refused.value.is_transient
            take_over(30)
