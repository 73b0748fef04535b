"""A purge of the ledger, and the search of the members' files and the backup for what it must erase."""

import asyncio
from contextlib import suppress

from mosaik import Operator
from mosaik.errors import DialError, GroupTerminated, OutcomeUnknown
from mosaik.testing import Cluster
from tests.campaigns.workloads.endurance.backups import bucket_of
from tests.campaigns.workloads.endurance.clients import TIMEOUT
from tests.services.purge.people import holders

__all__ = ["check_erased", "check_stored", "purge"]


def check_stored(cluster: Cluster) -> None:
    """Check that the search finds the marked value in each member's page file, and in the backup."""
    for node in cluster:
        assert holders(node.data_dir / "pages"), f"the rows of {node.name} are not on disk"
    assert holders(bucket_of(cluster)), "the search does not find the value in the backup"


def check_erased(cluster: Cluster) -> None:
    for node in cluster:
        found = holders(node.data_dir)
        assert not found, f"{node.name} still has the erased value in {found}"
    found = holders(bucket_of(cluster))
    assert not found, f"the backup still has the erased value in {found}"


async def purge(operator: Operator, begun: asyncio.Event) -> None:
    """Begin a purge, and wait until it is complete, also in the backup and on a member that was away."""
    report = None
    while report is None:
        try:
            report = await operator.purge(lambda _: begun.set(), backups=True)
        except OutcomeUnknown:  # A busy machine has elections without a fault.
            if begun.is_set():
                raise
    index = report.index
    clock = asyncio.get_running_loop().time
    deadline = clock() + TIMEOUT
    while not report.is_complete or report.index < index:
        assert clock() < deadline, f"the purge is not complete: {report.obstacles}"
        assert not any(each.error or each.leftovers for each in report.members), report.obstacles
        await asyncio.sleep(0.5)
        with suppress(DialError, GroupTerminated):  # The fault has hit the member that was asked.
            report = await operator.purge_status()
