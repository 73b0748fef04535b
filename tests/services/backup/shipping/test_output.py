"""The command line and the metrics show the recovery point, and what a purge leaves in the backup."""

from mosaik.cli.cluster import purge, status
from mosaik.monitoring.metrics import _backup_gauges
from mosaik.services.backup.service import shipper_of
from tests.services.backup.shipping.remote import URL, Remote, ship_first_base
from tests.support.members import Members
from tests.support.probes import replica_of
from tests.waiting import until


async def test_status_and_metrics_show_the_recovery_point(members: Members, remote: Remote) -> None:
    (group,) = await ship_first_base(members, remote)
    shipper = shipper_of(replica_of(group))
    assert shipper is not None
    await until(lambda: shipper.report().recovery_index)
    report = await group.inspect()
    text = "\n".join(status._lines(report))
    assert f"backup: {URL}, recovery point index {group.applied} at 20" in text
    assert "restorable: the beginning to 20" in text
    values = {each.name: each.samples[0].value for each in _backup_gauges([("shop", report)])}
    assert values["mosaik_backup_recovery_index"] == group.applied
    assert values["mosaik_backup_lag_seconds"] == 0


async def test_purge_says_whether_erased_values_stay_in_the_backup(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote)
    assert f"{URL} holds erased values until 20" in "\n".join(purge._format(await group.purge()))
    report = await group.purge(backups=True)
    assert f"{URL} holds none of the erased values" in "\n".join(purge._format(report))
