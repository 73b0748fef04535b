"""A notice fails nothing, and reaches only those who know not to take it for ill health."""

from __future__ import annotations

import pytest

from mosaik.cli.cluster.status import _find_obstacle
from mosaik.replica.bonds.statuses import PeerStatuses
from mosaik.services.server.handlers import report_status
from mosaik.services.server.operations import GetStatus
from mosaik.services.status import build
from mosaik.services.status.problems import diagnosis
from mosaik.services.status.problems.background import NOTICES
from mosaik.services.status.problems.catalog import CATALOG
from mosaik.services.status.reports import Problem
from tests.planting import edits
from tests.services.status.reports import codes
from tests.support.members import STABLE, Members
from tests.support.probes import mesh_of, replica_of

pytestmark = pytest.mark.parametrize("code", sorted(NOTICES))


@pytest.fixture(autouse=True)
def _every_member_has_the_notice(code: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def own_problems(*_: object) -> list[Problem]:
        return [Problem(code=code, severity=CATALOG[code][0], message="", remedy="")]

    for module in build, diagnosis:
        monkeypatch.setattr(module, "own_problems", own_problems)


async def test_notice_goes_only_to_an_operator_that_knows_it(members: Members, code: str) -> None:
    leader, _ = await members.form(2, STABLE)
    for known in (), (code,):
        request = GetStatus(knows_notices=True, knows_ephemeral_store=True, known_notices=known)
        report = await report_status(replica_of(leader.group), request)
        assert NOTICES.intersection(codes(report)) == {*known}
        assert _find_obstacle(report, 2, 0) is None


async def test_notice_goes_only_to_a_member_that_asks_for_notices(
    members: Members, code: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, follower = await members.form(2, STABLE)
    for expected in (code,), ():
        if not expected:
            edits(PeerStatuses.ask, "wants_notices=True", "").plant(monkeypatch)  # as 0.15 asks
        assert "member_unhealthy" not in codes(await leader.group.inspect())
        reply = mesh_of(leader.group).statuses.recent(follower.peer)
        assert reply is not None
        assert reply.all_problems == expected
