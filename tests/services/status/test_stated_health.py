"""The member that has a problem says whether it means ill health, and version 8 still gets what it reads."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from mosaik.cli.cluster.status import _find_obstacle
from mosaik.client import handshake
from mosaik.protocol.reports.background import BACKGROUND_PROBLEMS
from mosaik.protocol.reports.group import Problem
from mosaik.protocol.versions import BACKGROUND_IN_8, VersionRange
from mosaik.replica.bonds import statuses
from mosaik.services.leadership import _is_ready
from mosaik.services.server import acceptor
from mosaik.services.status import build
from mosaik.services.status.problems import diagnosis
from tests.groups.upgrades.support import speaking
from tests.services.status.reports import codes
from tests.support.members import SERVING, STABLE, Members
from tests.support.probes import mesh_of

ONLY_8 = VersionRange(8, 8)
#: Problems of a later release, which no list of this one has.
HARMLESS = Problem(
    code="harmless", severity="warning", message="", remedy="", is_background=True, is_local=True
)
HARMFUL = Problem(
    code="harmful", severity="warning", message="It is ill.", remedy="", is_local=True
)
#: A background problem that version 8 knows.
KNOWN = replace(HARMLESS, code="idempotency_results_dropped")

Have = Callable[..., None]


@pytest.fixture
def have(monkeypatch: pytest.MonkeyPatch) -> Have:
    """A function that gives every member these problems."""

    def give(*problems: Problem) -> None:
        for module in build, diagnosis:
            monkeypatch.setattr(module, "own_problems", lambda *_: problems)

    return give


async def test_member_and_operator_take_the_senders_word_for_an_unknown_problem(
    members: Members, have: Have
) -> None:
    leader, follower = await members.form(2, STABLE, SERVING)
    async with leader.operator() as operator:
        have(HARMLESS)
        report = await operator.status()
        assert (report.problems, _find_obstacle(report, 2, 0)) == ((HARMLESS,), None)
        assert _is_ready(mesh_of(leader.group).statuses.recent(follower.peer), 0)

        have(HARMLESS, KNOWN, HARMFUL)
        report = await operator.status()
    assert codes(report) == ["harmful", "member_unhealthy", "harmless", KNOWN.code]
    assert report.problems[1].message.endswith("reports a problem: harmful.")
    assert _find_obstacle(report, 2, 0) == HARMFUL.message


async def test_members_of_version_8_exchange_the_problems_in_its_form(
    members: Members, have: Have, monkeypatch: pytest.MonkeyPatch
) -> None:
    with speaking(ONLY_8):
        leader, follower = await members.form(2, STABLE)
    have(HARMLESS, KNOWN, HARMFUL)

    async def received() -> object:
        await leader.group.inspect()
        reply = mesh_of(leader.group).statuses.recent(follower.peer)
        assert reply is not None
        return reply.problems, reply.notices

    assert await received() == (("harmful",), (KNOWN.code, "harmless"))
    monkeypatch.setattr(statuses, "_from_version_8", lambda reply: reply)
    assert await received() == (("harmful", KNOWN.code), ("harmless",))


async def test_operator_of_version_8_gets_no_problem_that_it_would_misjudge(
    members: Members, have: Have, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(SERVING)
    have(HARMLESS, KNOWN, HARMFUL)
    monkeypatch.setattr(handshake, "SUPPORTED", ONLY_8)
    async with member.operator() as operator:
        assert codes(await operator.status()) == ["harmful", KNOWN.code]


async def test_operator_judges_the_problems_of_a_member_of_version_8_by_their_codes(
    members: Members, have: Have, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(SERVING)
    have(HARMFUL, replace(KNOWN, is_background=False))
    monkeypatch.setattr(acceptor, "SUPPORTED", ONLY_8)
    async with member.operator() as operator:
        assert (await operator.status()).problems == (HARMFUL, KNOWN)


def test_both_versions_agree_on_the_background_problems_of_version_8() -> None:
    assert BACKGROUND_IN_8 <= BACKGROUND_PROBLEMS
