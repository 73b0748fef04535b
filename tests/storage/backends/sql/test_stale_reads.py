"""A connection that answers reads from an older copy of the tables, as a proxy with a standby does."""

import re
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

from mosaik.errors import StorageLocked, StorageMismatch, StorageUnavailable
from mosaik.storage import Capability, Change, open_storage
from mosaik.storage.backends.sql.server import ServerEngine
from mosaik.storage.registry import probe_storage
from tests.storage.support import PEER, entries, identity

pytest.importorskip("sqlalchemy")

import sqlalchemy as sa
from sqlalchemy import event

from tests.storage.backends.sql.servers import ServerUnderTest, as_engine_store

TABLES = ("rows", "meta", "stores", "version")
LOG = bytes([7]) * 32
READS: tuple[Callable[[ServerEngine], object], ...] = (
    lambda engine: engine.logs(),
    lambda engine: engine.meta(LOG),
    lambda engine: engine.segments(LOG, 1, 9, 1000),
    lambda engine: engine.last_segment(LOG),
    lambda engine: [*engine.siblings(LOG[:4])],
    lambda engine: engine.check(),
)


class Splitter:
    """Rewrites plain reads, so that they get the copied tables and settings that are not durable.

    Attributes:
        is_on: Whether any read goes to the copy.
        keeps_transactions: A transaction stays on the primary once it has written.
        heeds_locks: SELECT FOR UPDATE counts as a write.
    """

    def __init__(self, server: ServerUnderTest) -> None:
        self.server = server
        self.is_on = False
        self.keeps_transactions = True
        self.heeds_locks = True

    def copy(self, where: str = "true") -> None:
        for name in TABLES:
            self.server.execute(
                f"CREATE TABLE stale_{name} AS SELECT * FROM mosaik_{name} WHERE {where}"
            )

    def route(
        self, connection: sa.Connection, _: object, statement: str, values: Any, *__: object
    ) -> tuple[str, Any]:
        state = connection.info
        locks = self.heeds_locks and statement.endswith("FOR UPDATE")
        if statement in {"BEGIN", "COMMIT", "ROLLBACK"}:
            state.update(in_transaction=statement == "BEGIN", has_written=False)
        elif not statement.startswith(("SELECT", "SHOW")) or locks:
            state["has_written"] = state.get("in_transaction")
        elif self.is_on and not (self.keeps_transactions and state.get("has_written")):
            statement = re.sub(rf"mosaik_({'|'.join(TABLES)})", r"stale_\1", statement)
            statement = statement.replace("synchronous_commit", "zero_damaged_pages")
            statement = statement.replace("@@innodb_flush_log_at_trx_commit", "0")
        return statement, values


@pytest.fixture
def splitter(fresh: ServerUnderTest) -> Iterator[Splitter]:
    """Provide a splitter that is off, in front of a log with one entry."""
    append(fresh.base)
    made = Splitter(fresh)
    event.listen(sa.Engine, "before_cursor_execute", made.route, retval=True)
    yield made
    event.remove(sa.Engine, "before_cursor_execute", made.route)


def append(url: str) -> int:
    with closing(open_storage(url, peer=PEER)) as store:
        log = store.log(identity())
        log.append(entries(1, log.last_id))
        return log.last_id.index


@pytest.mark.slow
@pytest.mark.parametrize("has_tables", [True, False])
def test_store_behind_a_splitter_has_the_log_and_settings_of_the_primary(
    fresh: ServerUnderTest, splitter: Splitter, has_tables: bool
) -> None:
    if has_tables:
        splitter.copy()
    append(fresh.base)
    splitter.is_on = True
    assert append(fresh.base) == 3
    with closing(open_storage(fresh.base, peer=PEER)) as store:
        assert Capability.KILL_SAFE in store.describe().capabilities


@pytest.mark.slow
@pytest.mark.parametrize("copied", ["true", "false"], ids=["older log", "tables being created"])
def test_open_is_refused_and_keeps_the_log_if_no_read_reaches_the_primary(
    fresh: ServerUnderTest, splitter: Splitter, copied: str
) -> None:
    splitter.copy(copied)
    append(fresh.base)
    splitter.is_on = True
    splitter.keeps_transactions = False
    probe = probe_storage(fresh.base, peer=PEER, data_dir=None)
    assert probe is not None
    assert not probe.missing
    with pytest.raises(StorageUnavailable, match=r"another copy.*Connect to the primary"):
        open_storage(fresh.base, peer=PEER)
    splitter.is_on = False
    assert append(fresh.base) == 3


@pytest.mark.slow_variants
def test_every_read_of_an_open_store_is_current_or_fails(
    fresh: ServerUnderTest, splitter: Splitter
) -> None:
    """The copy has this opening's epoch, and lacks only its last write."""
    with closing(open_storage(fresh.base, peer=PEER)) as store:
        engine = as_engine_store(store)
        splitter.copy()
        engine.commit([Change(log=LOG, segments=[(1, b"a"), (2, b"b")], meta=b"record")])
        current = [read(engine) for read in READS]
        splitter.is_on = True
        assert [read(engine) for read in READS] == current
        splitter.heeds_locks = False
        assert [read(engine) for read in READS] == current
        splitter.keeps_transactions = False
        for read in READS:
            with pytest.raises(StorageUnavailable, match="another copy"):
                read(engine)


@pytest.mark.slow
def test_check_notices_a_takeover_that_the_copy_lacks(
    fresh: ServerUnderTest, splitter: Splitter
) -> None:
    with closing(open_storage(fresh.base, peer=PEER)) as store:
        splitter.copy()
        splitter.is_on = True
        fresh.execute("UPDATE mosaik_stores SET epoch = epoch + 1")
        with pytest.raises(StorageLocked, match="another process"):
            as_engine_store(store).check()


@pytest.mark.slow
def test_open_refuses_a_newer_schema_that_the_copy_lacks(
    fresh: ServerUnderTest, splitter: Splitter
) -> None:
    splitter.copy()
    splitter.is_on = True
    splitter.heeds_locks = False
    fresh.execute("UPDATE mosaik_version SET version_num = '9999'")
    with pytest.raises(StorageMismatch, match="schema 9999"):
        open_storage(fresh.base, peer=PEER).close()
