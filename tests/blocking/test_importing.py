"""``execute_each`` of the blocking handles."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from mosaik import GroupKey, ImportStopped
from mosaik.blocking import Client, Network
from mosaik.machines import Counter
from tests.blocking.support import join


def test_import_reads_on_the_callers_thread_and_reports_an_interruption(network: Network) -> None:
    def interrupted() -> Iterator[Any]:
        yield from [Counter.Increment(1)] * 2
        raise KeyboardInterrupt

    key = GroupKey.generate()
    with (
        join(network, key, Counter()) as group,
        Client("test", bootstrap=network.addresses, key=key, machine=Counter()) as client,
        closing(sqlite3.connect(":memory:")) as database,  # It refuses any other thread.
    ):
        with pytest.raises(KeyboardInterrupt) as caught:
            group.execute_each(interrupted())
        stop = caught.value.__cause__
        assert isinstance(stop, ImportStopped)
        assert (stop.skip, stop.in_doubt, group.query(Counter.Value())) == (1, [], 1)
        rows = database.execute("VALUES (1), (10), (100)")
        assert client.execute_each((Counter.Increment(it) for (it,) in rows), skip=1) == 2
        assert client.query(Counter.Value()) == 111
