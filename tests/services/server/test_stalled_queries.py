"""A member refuses only the retry of a query that has stalled it."""

import time
from typing import Any

import pytest

from mosaik.errors import TimeLimitExceeded
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey
from mosaik.services.server.stalled import StalledQueries
from tests.support.members import Members


class Stalling(Counter):
    def query(self, query: Any) -> Any:
        time.sleep(0.1)
        return super().query(query)


async def test_restarted_client_with_same_identity_may_repeat_stalled_query(
    members: Members,
) -> None:
    (member,) = await members.form(1, machine=Stalling, consensus={"election_timeout": 0.15})
    identity = SecretKey.from_bytes(bytes(range(32)))
    for _ in range(2):
        async with member.client(Stalling(), identity=identity) as client:
            assert await client.query(Counter.Value()) == 0


def test_stalled_query_is_forgotten_after_a_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    now, stalled = 0.0, StalledQueries()
    monkeypatch.setattr(time, "monotonic", lambda: now)
    for id_ in range(3):
        stalled.add("client", id_, b"query", 2.0)
    now = 59.0
    with pytest.raises(TimeLimitExceeded):
        stalled.refuse_retry("client", 0, b"query")
    now = 61.0
    stalled.refuse_retry("client", 1, b"query")
    assert not stalled.calls
