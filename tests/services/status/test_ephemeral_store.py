"""The problem of a durable store whose file system does not last."""

import logging
from pathlib import Path

import pytest

from mosaik.cli.cluster.status import _find_obstacle
from tests.services.status.reports import report_with
from tests.support.members import Members


@pytest.fixture(autouse=True)
def first_member_on_tmpfs(monkeypatch: pytest.MonkeyPatch) -> None:
    def judge(directory: Path) -> str:
        return "tmpfs" if directory.name == "member-0" else ""

    monkeypatch.setattr("mosaik.storage.lasting.ephemeral_file_system", judge)


async def test_store_on_tmpfs_is_shown_by_every_member_and_holds_up_nothing(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    await members.form(3)
    for member in members:
        report = await report_with(member.group, lambda each: len(each.problems) == 1)
        [problem] = report.problems
        peer = None if member is members[0] else members[0].peer.hex()
        assert (problem.code, problem.peer) == ("ephemeral_store", peer)
        assert _find_obstacle(report, voters=3, target=0) is None
    assert "tmpfs," not in caplog.text


async def test_store_in_memory_is_no_problem(members: Members) -> None:
    member = await members.start(storage="memory")
    assert not (await member.group.inspect()).problems
