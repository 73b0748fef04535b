"""A purge of the ledger, and the search of the members' files for what it must erase."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from mosaik import Operator
from mosaik.errors import DialError, GroupTerminated, OutcomeUnknown
from mosaik.testing import Cluster
from tests.groups.runtime.purge.people import holders

__all__ = ["check_erased", "check_stored", "purge"]


def check_stored(cluster: Cluster) -> None:
    """Check that the search finds the marked value in each member's page file."""
    for node in cluster:
        assert holders(node.data_dir / "pages"), f"the rows of {node.name} are not on disk"


def check_erased(cluster: Cluster) -> None:
    for node in cluster:
        found = holders(node.data_dir)
        assert not found, f"{node.name} still has the erased value in {found}"


async def purge(operator: Operator, begun: asyncio.Event) -> None:
    """Begin a purge, and wait until every member is done, also one that was away."""
    report = None
    while report is None:
        try:
            report = await operator.purge(lambda _: begun.set())
        except OutcomeUnknown:  # A busy machine has elections without a fault.
            if begun.is_set():
                raise
    index = report.index
    while report.outstanding or report.index < index:
        assert not any(each.error or each.leftovers for each in report.members), report.obstacles
        await asyncio.sleep(0.5)
        with suppress(DialError, GroupTerminated):  # The fault has hit the member that was asked.
            report = await operator.purge_status()
