"""The groups of one node that its status shows, and the node's totals."""

from __future__ import annotations

from collections import Counter
from functools import partial
from weakref import WeakValueDictionary

from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.groups.services.activity import ActivityReport, total_activity
from mosaik.groups.status.build import describe_to_peer
from mosaik.primitives.ids import Digest

__all__ = ["Roster"]


class Roster:
    """The running groups of a node, and those that an error has ended.

    The totals include the groups that have ended, so they never decrease.
    """

    def __init__(self) -> None:
        #: The newest run of each group. An ended one is kept alive only by its handles.
        self._newest: WeakValueDictionary[Digest, RunningGroup] = WeakValueDictionary()
        self._running: dict[RunningGroup, None] = {}
        self._ended_activity = ActivityReport()
        self._ended_refusals: Counter[str] = Counter()

    def add(self, running: RunningGroup) -> None:
        """List a group that has just started, and have it answer its peers' requests for status."""
        self._newest[running.config.group_id] = running
        self._running[running] = None
        running.mesh.statuses.describe = partial(describe_to_peer, running)

    def on_ended(self, running: RunningGroup) -> None:
        """Keep the totals of a group that has ended."""
        del self._running[running]
        ended = [self._ended_activity, running.driver.activity.report()]
        self._ended_activity = total_activity(ended)
        self._ended_refusals.update(running.bonds.refused)

    def groups(self) -> list[RunningGroup]:
        """Return the running groups, and those that an error has ended while a handle is still open."""
        return [
            each
            for each in self._newest.values()
            if not each.has_ended or (each.cause is not None and each.handles)
        ]

    def activity(self) -> ActivityReport:
        """Return the sum of the counters and histograms of all groups."""
        running = (each.driver.activity.report() for each in self._running)
        return total_activity([self._ended_activity, *running])

    def refusals(self) -> dict[str, int]:
        """Return the sum of `Bonds.refused` over all groups."""
        total = self._ended_refusals.copy()
        for running in self._running:
            total.update(running.bonds.refused)
        return dict(total)
