"""A member whose clock is far from log time reports that, and writes it into every kind of backup."""

import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

from mosaik import Operator
from mosaik.cli.cluster.status import _find_obstacle
from mosaik.errors import NotRetained
from mosaik.protocol.operators.operations import GetStatus
from mosaik.services.server.handlers import report_status
from mosaik.services.status.build import describe_to_peer
from mosaik.storage.backup.bucket.bucket import Bucket
from tests.services.backup.shipping.remote import Remote, add, link_of, ship_first_base
from tests.support.members import Members
from tests.support.probes import replica_of
from tests.waiting import until


@pytest.mark.parametrize(("seconds", "words"), [(7200, "s ahead of"), (-7200, "s behind")])
async def test_offset_is_reported_and_recorded(
    members: Members,
    remote: Remote,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    seconds: int,
    words: str,
) -> None:
    (group,) = await ship_first_base(members, remote)
    assert not (await group.inspect()).problems
    clock, bucket = time.time_ns, Bucket(link_of(group))
    with monkeypatch.context() as patch:
        patch.setattr(time, "time_ns", lambda: clock() - seconds * 10**9)
        await remote.shipped(last := await add(group))
        report = await report_status(replica_of(group), GetStatus(knows_notices=True))
        assert [(it.code, words in it.message) for it in report.problems] == [
            ("log_time_offset", True)
        ]
        assert _find_obstacle(report, 1, 0) is None
        assert describe_to_peer(replica_of(group)).all_problems == ()
        offsets = [await bucket.read_clock_offset(remote.coverage().runs[-1])]
        remote.objects.clear()
        await until(remote.stored)
        offsets.append(await bucket.read_clock_offset(remote.coverage().bases[-1]))
        assert offsets == pytest.approx([1000 * seconds] * 2, rel=0.01)
        await group.backup(path := tmp_path / "file.backup")

    async def plan(point: int | datetime) -> None:
        await Operator.restore(
            path, "sqlite", data_dir=tmp_path / "new", new_cluster=True, until=point, dry_run=True
        )

    await plan(last)
    with pytest.raises(NotRetained, match=f"{words} a host's clock. Name an index"):
        await plan(datetime.now(UTC))
