"""A problem names its true cause, also on the members that only see the consequences."""

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec
import pytest

from mosaik import GroupKey
from mosaik.groups import GroupReport
from mosaik.machines import ApplyContext, Counter
from mosaik.protocol.reports.group import Problem
from mosaik.replica.bonds import bootstrap_guard
from tests.services.status.reports import SECRET, codes, report_with
from tests.storage.snapshots.s3_server import s3_url
from tests.support.members import STABLE, Member, Members
from tests.support.probes import replica_of

ONE = Counter.Increment(1)


class Fragile(Counter):
    error: type[Exception] | None = None

    def apply(self, command: Counter.Increment | Counter.Reset, context: ApplyContext) -> int:
        if self.error is not None:
            raise self.error(SECRET)
        return super().apply(command, context)


def about(member: Member, report: GroupReport) -> list[Problem]:
    return [each for each in report.problems if each.peer == member.peer.hex()]


@pytest.mark.slow
async def test_group_that_an_error_ends_on_one_member_is_explained_and_spares_the_other_group(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bootstrap_guard, "JOIN_TIMEOUT", 0)
    leader, follower, failing = await members.form(3, machine=Fragile, network={})
    key = GroupKey.generate()
    intact = [
        await members.join(host=each.host, key=key, machine=Counter)
        for each in (leader, follower, failing)
    ]
    for each in intact:
        await each.group.when().online()
    await intact[2].group.execute(ONE)
    failing.machine.error = ValueError
    index = int(await leader.group.execute(ONE))
    await replica_of(failing.group).wait_ended()

    for each in (leader, follower):
        report = await report_with(each.group, lambda it: "member_unreachable" in codes(it))
        (found,) = about(failing, report)
        assert found.message.startswith(f"The group has ended on the voter {failing.peer.short}")
        assert found.message.endswith(f"because of ApplyError (ValueError at index {index}).")
        assert "network" not in found.remedy
        assert SECRET.encode() not in msgspec.json.encode(report)
    for each in intact:
        report = await each.group.inspect()
        assert {"unserved_logs", "member_unhealthy"}.isdisjoint(codes(report))
        assert report.log is not None
        assert report.log.unserved == ()

    # Without a handle, the node no longer reports the ended group, so nothing else tells of its log.
    await failing.group.close()
    assert "unserved_logs" in codes(await intact[2].group.inspect())

    await failing.start()
    await report_with(leader.group, lambda it: not about(failing, it))
    await failing.group.close()
    report = await report_with(leader.group, lambda it: "runs, but" in str(about(failing, it)))
    assert "ApplyError" not in str(report.problems)
    assert "network" not in about(failing, report)[0].remedy


async def test_error_with_a_long_and_foreign_name_reaches_the_other_members(
    members: Members,
) -> None:
    leader, _, failing = await members.form(3, STABLE, machine=Fragile)
    failing.machine.error = type("Störung" * 100, (Exception,), {})
    await leader.group.execute(ONE)
    report = await report_with(leader.group, lambda it: "member_unreachable" in codes(it))
    assert "because of ApplyError (St" in about(failing, report)[0].message


class Forbidding(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_error(403, explain=SECRET)

    def log_message(self, format: str, *args: object) -> None:
        pass


@pytest.fixture
def forbidden_url() -> Iterator[str]:
    pytest.importorskip("obstore")
    with ThreadingHTTPServer(("127.0.0.1", 0), Forbidding) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield s3_url(f"http://127.0.0.1:{server.server_port}", "bucket/app")
        server.shutdown()
        thread.join()


@pytest.mark.slow
@pytest.mark.parametrize("section", ["backup", "snapshots"])
async def test_store_that_cannot_be_listed_is_named_as_what_blocks_the_start(
    members: Members, forbidden_url: str, section: str
) -> None:
    members.voters = 3
    members.defaults.update(network={})
    if section == "backup":
        members.defaults.update(backup=forbidden_url)
    else:
        members.defaults.update(snapshots={"url": forbidden_url})

    def is_blocked(report: GroupReport, *, lacks_nodes: bool) -> bool:
        first = str(report.problems[:1])
        return f"[{section}] url" in first and ("Start the other nodes" in first) == lacks_nodes

    first = await members.join()
    await report_with(first.group, lambda it: is_blocked(it, lacks_nodes=True))
    await members.join()
    await members.join()
    for group in members.groups:
        report = await report_with(group, lambda it: is_blocked(it, lacks_nodes=False))
        assert report.problems[0].code == "not_bootstrapped"
        assert f"it cannot list the {section}" in report.problems[0].message
        assert SECRET not in str(report.problems)


@pytest.mark.slow
async def test_nodes_that_have_all_met_point_to_the_one_whose_backup_blocks_the_start(
    members: Members, forbidden_url: str
) -> None:
    members.voters = 3
    members.defaults.update(network={})
    blocked = await members.join(backup=forbidden_url)
    others = [await members.join(), await members.join()]
    await report_with(blocked.group, lambda it: "Check [backup] url" in str(it.problems[:1]))
    for each in others:
        report = await report_with(each.group, lambda it: about(blocked, it))
        assert about(blocked, report)[0].code == "member_backup_problem"
        assert "Start the other nodes" not in str(report.problems)


async def test_member_that_the_others_call_unhealthy_reports_the_problem_as_its_own(
    members: Members,
) -> None:
    leader, unhealthy, _ = await members.form(3, STABLE)
    replica_of(unhealthy.group).snapshots.last_error = "OSError"
    report = await report_with(leader.group, lambda it: about(unhealthy, it))
    assert about(unhealthy, report)[0].code == "member_unhealthy"
    assert not about(unhealthy, report)[0].is_local
    own = (await unhealthy.group.inspect()).problems
    assert "snapshot_failed" in [each.code for each in own if each.is_local]
