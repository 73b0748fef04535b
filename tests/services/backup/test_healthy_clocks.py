"""With correct clocks, neither a long stop nor a suspended system separates log time from real time."""

import asyncio
import time
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from mosaik._system import clocks
from mosaik.admin.fetch import Selection, fetch_backups
from mosaik.errors import NotRetained
from mosaik.machines import Counter
from mosaik.storage.backup.bucket.bucket import open_bucket
from mosaik.storage.backup.bucket.run_format import RunHeader
from mosaik.storage.backup.clock_offset import measure_offset
from tests.storage.backup.bucket.logs import CLUSTER, GROUP, Log
from tests.support.members import Member, Members
from tests.support.probes import driver_of, replica_of
from tests.waiting import until

ONE: Final = Counter.Increment(1)
NIGHT: Final = 8 * 3600


def sleep_for_a_night(monkeypatch: pytest.MonkeyPatch) -> None:
    """Advance every clock but that of the event loop."""
    wall, lease = time.time_ns, clocks.lease_time
    monkeypatch.setattr(time, "time_ns", lambda: wall() + NIGHT * 10**9)
    monkeypatch.setattr(clocks, "lease_time", lambda: lease() + NIGHT)


async def start_quiescent(members: Members, bucket: Path, patch: pytest.MonkeyPatch) -> Member:
    (member,) = await members.form(1, backup=bucket.as_uri())
    quiescence = driver_of(member.group)._quiescence
    patch.setattr(quiescence, "_is_worthwhile", lambda: True)  # As on a node with several groups.
    await member.group.execute(ONE)
    await until(lambda: any(bucket.glob("*.base")))
    await until(lambda: quiescence.is_quiescent)
    return member


@pytest.mark.slow
async def test_quiescent_group_reports_no_offset_after_a_suspension(
    members: Members, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    member = await start_quiescent(members, tmp_path, monkeypatch)
    sleep_for_a_night(monkeypatch)
    assert not (await member.group.inspect()).problems


@pytest.mark.slow
async def test_command_that_wakes_a_group_after_a_suspension_has_the_real_time(
    members: Members, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    member = await start_quiescent(members, tmp_path, monkeypatch)
    sleep_for_a_night(monkeypatch)
    morning_ms = time.time_ns() // 1_000_000
    await member.group.execute(ONE)
    await member.stop()
    assert (await open_bucket(tmp_path.as_uri()).list())[-1].end_ms >= morning_ms


@pytest.mark.slow
async def test_member_that_starts_after_a_long_stop_never_shows_an_offset(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    (member,) = await members.form(1)
    await member.stop()
    sleep_for_a_night(monkeypatch)
    running = replica_of(member.join())
    while not member.group.is_leader:
        assert not measure_offset(running.log_time())
        await asyncio.sleep(0)


async def test_paused_host_refuses_times_only_until_log_time_has_caught_up(tmp_path: Path) -> None:
    log, bucket = Log(400), open_bucket(tmp_path.as_uri())
    await log.put_base(bucket, 0, 5)
    await bucket.put_run(RunHeader(GROUP, CLUSTER, clock_offset_ms=-200_000), log.entries[5:20])
    await log.put_run(bucket, 20, 400)

    def fetch(seconds: int) -> int:
        selection = Selection(datetime.fromtimestamp(seconds, UTC))
        with TemporaryDirectory() as directory:
            (fetched,) = fetch_backups(bucket.url, Path(directory), selection)
        return fetched.contents.clock_offset_ms

    with pytest.raises(NotRetained, match="200 s behind"):
        await asyncio.to_thread(fetch, 300)
    assert await asyncio.to_thread(fetch, 350) == 0
