"""What the status says of the members' tickets, before and after their end."""

import time
from unittest.mock import patch

import pytest

from mosaik.errors import Offline
from mosaik.machines import NoOp
from mosaik.monitoring.metrics import _time_left
from mosaik.replica.expiries import Expiries
from mosaik.services.server.handlers import _require_quorum
from mosaik.tickets import Es256SigningKey, Jwt, JwtTicketBuilder
from tests.support.fakes import FakeNode
from tests.support.members import DISKLESS, Members, Settings
from tests.support.probes import mesh_of, replica_of, report_of
from tests.waiting import until

ISSUER = Es256SigningKey.random()
VALIDATOR = Jwt.key_set("issuer", ISSUER.verifying_key())
TICKETED = DISKLESS | Settings(
    machine=NoOp, steps=lambda builder: builder.require_ticket(VALIDATOR)
)


def issue(node: FakeNode, seconds: int, now: float | None = None) -> None:
    node.revise(tickets=(JwtTicketBuilder(ISSUER).expires_in(seconds).build(node.peer, now),))


async def test_ticket_is_announced_and_then_named_as_the_only_cause(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = [(await members.add(TICKETED)).node for _ in range(3)]
    for node, seconds in zip(nodes, (1000, 1000, 100_000), strict=True):
        issue(node, seconds)
    await members.form(3)
    groups = members.groups

    def remedies(number: int) -> dict[str, str]:
        return {each.code: each.remedy for each in report_of(groups[number]).problems}

    for group in groups:
        await group.when().voter()
    assert "ticket_expiring" not in remedies(0)
    wall_clock, skipped = time.time, 810
    with patch.object(time, "time", lambda: wall_clock() + skipped):
        await until(lambda: "ticket_expiring" in remedies(0) and "ticket_expiring" in remedies(2))
        assert 0 < _time_left(report_of(groups[0]), "ticket") < 200
        skipped += 200
        for group in groups:
            mesh_of(group).reconcile()
        await until(lambda: "no_quorum" in remedies(0) and not len(groups[2].bonds()))
        assert "mosaik recover" in remedies(2)["no_quorum"], "the others may be down"
        monkeypatch.setattr(nodes[2], "neighbours", lambda: [each.peer for each in nodes[:2]])
        for number, code in [(0, "ticket_expired"), (2, "member_ticket_expired")]:
            found = remedies(number)
            assert code in found
            assert "member_unreachable" not in found
            assert found["no_quorum"] == "Renew the expired tickets."
            with pytest.raises(Offline, match="Renew the expired tickets of"):
                _require_quorum(replica_of(groups[number]))
        for group in groups[:2]:
            await group.when().quorum_lost()
            events = report_of(group).events
            lost = [each.message for each in events if each.message.startswith("quorum lost")]
            assert "Renew the expired tickets of" in lost[-1]
            assert "recover" not in lost[-1]
        issue(nodes[0], 1000)
        assert "ticket_expired" not in remedies(0)


async def test_ticket_that_expired_before_the_start_has_its_end_date(members: Members) -> None:
    node = await members.world.node()
    issue(node, 1000, now=5000)
    found = Expiries().ticket([VALIDATOR], node.entry().entry, time.time())
    assert found is not None
    assert (found.warns_at, found.expires_at) == (5800, 6000)
