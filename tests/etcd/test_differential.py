"""A member gives the replies that were recorded from etcd.

``python -m tests.etcd.differential --record --requests 2000 --seed 2`` records them again.
"""

import asyncio
import sys

import pytest

from tests.etcd.support import etcd_address, with_front
from tests.landing import ROOT
from tests.support.members import Members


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
