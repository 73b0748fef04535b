"""A server deletes a long range of segments in short statements of one transaction."""

from contextlib import closing

import pytest

from mosaik.errors import StorageLost
from mosaik.storage import Change, open_storage
from tests.storage.support import PEER

pytest.importorskip("sqlalchemy")

import sqlalchemy as sa

from mosaik.storage.backends.sql.statements import SEGMENTS_PER_DELETE as STEP
from tests.storage.backends.sql.servers import as_engine_store
from tests.storage.backends.sql.sessions import session_of

LOG, OTHER = bytes([7]) * 32, bytes([8]) * 32
#: The keys are far apart, so steps over the indexes instead of the segments would not end.
KEYS = [number << 40 for number in range(1, 3 * STEP)]


def fill(store):
    segments = [(key, b"x") for key in KEYS]
    as_engine_store(store).commit([Change(log=log, segments=segments) for log in (LOG, OTHER)])


def keys_of(store, log):
    found = []
    while page := as_engine_store(store).segments(log, found[-1] if found else 0, 1 << 62, 1 << 20):
        if not (new := [key for key, _ in page if key not in found[-1:]]):
            break
        found += new
    return found


def on_delete(store, observe):
    @sa.event.listens_for(session_of(store), "after_cursor_execute")
    def listen(connection, cursor, statement, *_):
        if statement.startswith("DELETE"):
            observe(cursor.rowcount)


@pytest.mark.parametrize(
    ("fields", "kept", "steps"),
    [
        ({"delete_below": KEYS[2 * STEP + 1]}, KEYS[2 * STEP + 1 :], [STEP, STEP, 1]),
        ({"delete_below": KEYS[STEP]}, KEYS[STEP:], [STEP]),
        ({"delete_from": KEYS[1]}, KEYS[:1], [STEP, STEP, STEP - 2]),
        ({"drop": True}, [], [STEP, STEP, STEP - 1]),
    ],
    ids=["prune", "short-prune", "truncation", "drop"],
)
def test_deletion_removes_exactly_its_range_in_bounded_steps(url, fields, kept, steps):
    with closing(open_storage(url, peer=PEER)) as store:
        fill(store)
        counts = []
        on_delete(store, counts.append)
        as_engine_store(store).commit([Change(log=LOG, **fields)])
        assert counts == steps
        assert (keys_of(store, LOG), keys_of(store, OTHER)) == (kept, KEYS)


@pytest.mark.parametrize("subject", ["postgres"], indirect=True)
def test_postgres_finds_each_step_without_sorting_the_rest_of_the_log(fresh, tmp_path):
    with closing(open_storage(fresh.url(tmp_path), peer=PEER)) as store:
        fresh.execute(
            "INSERT INTO mosaik_rows SELECT :log, n, :blob FROM generate_series(1, 3000) n",
            log=LOG,
            blob=bytes(1900),
        )
        session = session_of(store)
        query = as_engine_store(store)._statements.next_to_delete.compile(session)
        values = query.construct_params({"log_": LOG, "first_": 0, "last_": 3000})
        session.exec_driver_sql("SET random_page_cost = 1000")  # favours a bitmap scan
        plan = session.exec_driver_sql(f"EXPLAIN {query}", values).scalars().all()
        assert "Sort" not in "".join(plan)


@pytest.mark.slow_variants
def test_deletion_that_fails_in_its_last_step_removes_nothing(url):
    def fail_last(count):
        if count < STEP:
            raise sa.exc.DBAPIError(None, None, Exception("cancelled"))

    with closing(open_storage(url, peer=PEER)) as store:
        fill(store)
        on_delete(store, fail_last)
        with pytest.raises(StorageLost):
            as_engine_store(store).commit([Change(log=LOG, delete_below=KEYS[-1])])
    with closing(open_storage(url, peer=PEER)) as store:
        assert keys_of(store, LOG) == KEYS
