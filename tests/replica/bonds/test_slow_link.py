"""Large commands on a slow link."""

import asyncio
import logging
import time
from collections import defaultdict

import pytest

from mosaik import ConsensusConfig
from mosaik.machines import Map
from mosaik.testing import free_ports
from mosaik.transport.connection import CHUNK, Connection
from tests.support.members import Members, Settings

#: The link's bandwidth in bytes per second.
RATE = 4 * 1024 * 1024
#: Sending this takes several times the election timeout and the bond timeout.
LONG = "x" * (2 * RATE)
#: Seconds to wait for the commands. Progress does not extend the caller's deadline.
TIMEOUT = 20
CONFIG = ConsensusConfig(
    bootstrap_expect=2,
    bootstrap_delay=0.2,
    heartbeat_interval=0.05,
    max_missed_heartbeats=10,
    forward_timeout=0.3,
    election_timeout=0.5,
    election_timeout_jitter=0.1,
)


@pytest.fixture
def slow_link(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep every connection busy after a write, for as long as its bytes take at `RATE`."""
    flush = Connection.flush
    busy_until = defaultdict[Connection, float](float)

    def flush_when_free(connection: Connection) -> None:
        loop = connection._loop
        if loop.time() < busy_until[connection]:
            if not connection._scheduled:
                connection._scheduled = True
                loop.call_at(busy_until[connection], connection._flush)
        else:
            busy_until[connection] = loop.time() + min(connection._out_size, CHUNK) / RATE
            flush(connection)

    monkeypatch.setattr(Connection, "flush", flush_when_free)


@pytest.mark.slow
@pytest.mark.usefixtures("slow_link")
@pytest.mark.parametrize(
    ("by_leader", "commands"),
    [(True, [LONG]), (False, [LONG]), (False, [LONG[: 64 * 1024]] * 128)],
    ids=["one of the leader's", "one of a follower's", "many of a follower's"],
)
async def test_large_commands_on_slow_link_succeed_without_election(
    caplog: pytest.LogCaptureFixture, by_leader: bool, commands: list[str], members: Members
) -> None:
    """Progress on a large frame must count as liveness, or the bond would end and resend forever."""
    caplog.set_level(logging.INFO, "mosaik.groups")
    one, other = (f"127.0.0.1:{port}" for port in free_ports(2))
    members.defaults.update(Settings(directory=None, storage=None, consensus=CONFIG))
    for own, peer in ((one, other), (other, one)):
        await members.add(network={"listen": own, "bootstrap": [peer]}, machine=Map(str, str))
    await members.form(2)
    groups = members.groups
    leader = next(group for group in groups if group.is_leader)
    started = time.monotonic()
    async with asyncio.timeout(TIMEOUT):
        submitter = next(group for group in groups if group.is_leader is by_leader)
        inserts = [Map.Insert(f"long {n}", each) for n, each in enumerate(commands)]
        await asyncio.gather(*(submitter.execute(each, timeout=TIMEOUT) for each in inserts))
        await asyncio.gather(*(group.query(Map.Get("long 0")) for group in groups))
    assert time.monotonic() - started > 3 * CONFIG.election_timeout, "the link was not slow"
    assert leader.is_leader
    assert leader.log_position.term == 1
    assert "missed too many heartbeats" not in caplog.text
