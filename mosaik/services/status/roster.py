"""The groups of one node that its status shows, and the node's totals."""

from collections import Counter
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from mosaik.protocol.reports.activity import ActivityReport, total_activity
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.status.build import describe_to_peer
from mosaik.services.status.resources import ResourceWatch


@dataclass(slots=True)
class Totals:
    """The sum of the counters, histograms and refused connections of several groups."""

    activity: ActivityReport = field(default_factory=ActivityReport)
    refused: Counter[str] = field(default_factory=Counter[str])

    def add(self, running: RunningGroup) -> None:
        self.activity = total_activity([self.activity, running.activity.report()])
        self.refused.update(running.bonds.refused)


class Roster:
    """The running groups of a node, and those that an error has ended.

    The totals include the groups that have ended, so they never decrease.
    """

    def __init__(self) -> None:
        #: The newest run of each group. An ended one is kept alive only by its handles.
        self._newest: WeakValueDictionary[bytes, RunningGroup] = WeakValueDictionary()
        self._running: dict[RunningGroup, None] = {}
        self._ended = Totals()
        self.resources: Final = ResourceWatch(self._running)

    def add(self, running: RunningGroup) -> None:
        """List a group that has just started, and have it answer its peers' requests for status."""
        self._newest[running.config.group_id] = running
        self._running[running] = None
        running.mesh.statuses.describe = partial(describe_to_peer, running)

    def on_ended(self, running: RunningGroup) -> None:
        del self._running[running]
        self._ended.add(running)

    def groups(self) -> list[RunningGroup]:
        """Return the running groups, and each group that an error has ended while a handle is still open."""
        return [each for each in self._newest.values() if not each.has_ended or _has_failed(each)]

    def has_failed(self, group_id: bytes) -> bool:
        """Return True if `groups` lists this group as one that an error has ended."""
        running = self._newest.get(group_id)
        return running is not None and _has_failed(running)

    def partial_totals(self) -> tuple[Totals, list[RunningGroup]]:
        """Return the totals of the ended groups, and the groups that the caller must add to them.

        The caller may yield while it adds them. A group that ends meanwhile still counts once.
        """
        return replace(self._ended, refused=self._ended.refused.copy()), list(self._running)


def _has_failed(running: RunningGroup) -> bool:
    return running.cause is not None and running.handles.open > 0
