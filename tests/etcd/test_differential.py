"""A member gives the replies that were recorded from etcd, and the comparison notices planted bugs.

``python -m tests.etcd.differential --record --requests 2000 --seed 2`` records them again.
"""

from __future__ import annotations

import asyncio
import sys

import pytest

from mosaik.etcd import kv, leases, watch
from mosaik.machines.key_value import transactions
from tests.etcd.support import etcd_address, with_front
from tests.planting import Bug, bug, edits, skips
from tests.run import ROOT
from tests.support.members import Members

BUGS = [
    bug("a read ignores its revision", edits(kv._range, "max(request.revision, 0)", "0")),
    bug("the count respects the limit", edits(kv._range_reply, "page.count", "len(page.items)")),
    bug("a branch may put a key twice", skips(kv._written_by)),
    bug(
        "a comparison tests one key of a range",
        edits(transactions._Execution._holds, "for item in items:", "for item in [*items][:1]:"),
    ),
    bug("a lease may last one second", edits(leases.serve_grant, "_MIN_TTL", "1")),
    bug("events lack prev_kv", edits(watch._Watch.fields, "if has_previous", "if False")),
    bug("replies are never split", edits(watch._fragments, "size > _FRAGMENT_BYTES", "False")),
]


async def replay(members: Members) -> str:
    """Return the report. The client has its own process, because gRPC's threads do not survive a fork."""
    member = await members.start(with_front())
    client = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "tests.etcd.differential", "--show=1"),
        f"--replay={etcd_address(member)}",
        cwd=ROOT,
        stdout=asyncio.subprocess.PIPE,
    )
    return (await client.communicate())[0].decode()


@pytest.mark.slow
async def test_member_gives_the_recorded_replies_of_etcd(members: Members) -> None:
    report = await replay(members)
    assert report == "0 differences\n", report


@pytest.mark.slow
@pytest.mark.parametrize("planted", BUGS, ids=lambda each: each.name)
async def test_recorded_replies_reveal_planted_bug(
    planted: Bug, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    planted.plant(monkeypatch)
    report = await replay(members)
    assert report.endswith("\n1 differences\n"), report
    assert "internal error" not in report
