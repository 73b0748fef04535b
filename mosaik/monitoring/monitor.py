"""`Monitor`: the status of a whole node, for any thread.

Theory of operation
-------------------
Groups belong to the event loop, so their reports are built there, in slices, and only on request.
Another thread schedules a build and waits for its immutable result. Threads that ask at the same
time share one build, so their number does not add to the loop's work.

A loop that is stalled cannot report that. The waiting thread then gives up, and returns the previous
status with a problem that says so. A timer that measures its own lateness records shorter stalls.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from mosaik._system.memory import resident_bytes
from mosaik._version import __version__
from mosaik.config import DEFAULT_GROUP
from mosaik.discovery import Discovery
from mosaik.protocol.reports.activity import ActivityReport, Histogram, Latencies
from mosaik.protocol.reports.group import GroupReport, Problem
from mosaik.protocol.reports.resources import ResourceReport
from mosaik.replica.bonds.statuses import PeerStatuses
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.turns import SLICE
from mosaik.services.status.build import build_report
from mosaik.services.status.problems.catalog import problem
from mosaik.services.status.roster import Roster, Totals
from mosaik.streams import StreamStats

#: Seconds between two measurements of the event loop's delay.
_PROBE_INTERVAL: Final = 0.1


class _ReportRequest(NamedTuple):
    ask_members: bool
    group: str


class NodeStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A node and its groups at one moment.

    Attributes:
        peer: The node's id, in hex.
        name: The node's name.
        network: The name of its network.
        version: The node's version of mosaik.
        addresses: The addresses at which it accepts connections.
        time: When the status was built, in seconds since 1970.
        started_at: When the node started, in seconds since 1970.
        known_peers: The number of other nodes that it has discovered.
        groups: The node's groups, in the order of joining. A group that an error has ended is included
            until its handles are closed.
        streams: The node's open producers and consumers.
        problems: The problems of the node as a whole. Each group lists its own.
        activity: The sum over all groups that have run on the node.
        refused: The sum of `GroupReport.refused` over those groups.
        loop_delay: How late the event loop ran a timer that is due ten times per second.
        memory_bytes: The resident size of the process, or None if the system is not Linux.
        memory_limit: The size of the memory among ``resources``, or None if that is unknown.
        resources: What is left of the memory, and of each volume that the node writes to, as measured in the
            last seconds. Only Linux tells the memory. Empty until the node uses groups.
    """

    peer: str
    name: str = ""
    network: str
    version: str
    addresses: tuple[str, ...]
    time: float
    started_at: float
    known_peers: int = 0
    groups: tuple[GroupReport, ...] = ()
    streams: tuple[StreamStats, ...] = ()
    problems: tuple[Problem, ...] = ()
    activity: ActivityReport = ActivityReport()
    refused: Mapping[str, int] = {}
    loop_delay: Histogram = Histogram()
    memory_bytes: int | None = None
    memory_limit: int | None = None
    resources: tuple[ResourceReport, ...] = ()


class Monitor:
    """The source of a node's status. Get it from `Network.monitor`."""

    def __init__(
        self,
        network: str,
        discovery: Discovery,
        roster: Roster,
        streams: Callable[[], tuple[StreamStats, ...]] = tuple,
    ) -> None:
        self._streams = streams
        self._discovery = discovery
        self._roster = roster
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._delays = Latencies()
        self._probe_due = time.monotonic() + _PROBE_INTERVAL
        self._timer = self._loop.call_later(_PROBE_INTERVAL, self._probe)
        self._tasks: set[asyncio.Task[None]] = set()
        self._lock = threading.Lock()
        #: The builds that threads have requested, by the arguments of `inspect`.
        self._builds: dict[_ReportRequest, Future[NodeStatus]] = {}
        self._is_closed = False
        #: The ids of the groups of `[group]` at the last status. Their reports have no name.
        self._default_groups: frozenset[str] = frozenset()
        own = discovery.catalog().local().entry
        self._last = NodeStatus(
            peer=own.peer.hex(),
            network=network,
            version=__version__,
            addresses=own.addresses,
            time=time.time(),
            name=own.name,
            started_at=own.version.start_ms / 1000,
        )

    @property
    def is_closed(self) -> bool:
        """True once the node is closed. Any thread may read it."""
        return self._is_closed

    @property
    def stalled_for(self) -> float:
        """The seconds for which the node's event loop is overdue, or 0. Any thread may read it."""
        return 0.0 if self._is_closed else max(0.0, time.monotonic() - self._probe_due)

    async def inspect(self, *, ask_members: bool = True, group: str = "") -> NodeStatus:
        """Return the node's status. Call it on the node's event loop.

        Args:
            ask_members: Ask the other members for their status first, as `Group.inspect` does.
                If this is False, only a leader reports match indices, and nothing is sent.
            group: Report only the groups whose id starts with this, in hex. That is much cheaper
                on a node with many groups. The other fields are then copied from the previous status.
        """
        groups = self._select(group)
        if ask_members:
            replies: list[asyncio.Future[None]] = []
            await _in_slices(groups, lambda each: replies.extend(each.mesh.statuses.ask()))
            await PeerStatuses.wait(replies)
        reports: list[GroupReport] = []
        await _in_slices(groups, lambda each: reports.append(build_report(each, is_public=True)))
        if group:
            return replace(self._last, groups=tuple(reports))
        totals, running = self._roster.partial_totals()
        await _in_slices(running, totals.add)
        return self._complete(reports, totals)

    def status(
        self, timeout: float = 1.0, *, ask_members: bool = True, group: str = ""
    ) -> NodeStatus:
        """Return the node's status to any thread.

        On the node's own event loop it cannot wait. It then builds all reports at once and does not
        ask the members.

        Args:
            timeout: The most seconds to wait for the event loop. After that, the result is the
                previous status with the problem ``loop_stalled``.
            ask_members: As for `inspect`.
            group: As for `inspect`.
        """
        if self._is_closed or threading.get_ident() == self._thread:
            status = self._status_now()
        else:
            try:
                status = self._request(_ReportRequest(ask_members, group)).result(timeout)
            except TimeoutError:
                stalled = problem("loop_stalled", seconds=max(timeout, self.stalled_for))
                status = replace(self._last, problems=(stalled,))
        selected = (each for each in status.groups if each.group.startswith(group))
        return replace(status, groups=tuple(selected))

    async def close(self) -> None:
        """Stop measuring, and release the waiting threads. `Network` calls this when it closes."""
        self._timer.cancel()
        self._build_now()
        with self._lock:
            self._is_closed = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for build in self._builds.values():
            if not build.done():
                build.set_result(self._status_now())

    def _select(self, prefix: str) -> list[RunningGroup]:
        groups = self._roster.groups()
        return [each for each in groups if each.config.group_id.hex().startswith(prefix)]

    def _status_now(self) -> NodeStatus:
        if self._is_closed:
            return replace(self._last, groups=(), streams=(), problems=(problem("node_closed"),))
        return self._build_now()

    def _build_now(self) -> NodeStatus:
        totals, running = self._roster.partial_totals()
        for each in running:
            totals.add(each)
        return self._complete(
            [build_report(each, is_public=True) for each in self._roster.groups()], totals
        )

    def _request(self, request: _ReportRequest) -> Future[NodeStatus]:
        with self._lock:
            self._builds = {key: each for key, each in self._builds.items() if not each.done()}
            if request in self._builds:
                return self._builds[request]
            build = Future[NodeStatus]()
            if self._is_closed:
                build.set_result(self._status_now())
                return build
            self._builds[request] = build
        with suppress(RuntimeError):  # The loop was closed before the node. That counts as a stall.
            self._loop.call_soon_threadsafe(self._start_build, build, request)
        return build

    def _start_build(self, build: Future[NodeStatus], request: _ReportRequest) -> None:
        async def run() -> None:
            try:
                build.set_result(await self.inspect(**request._asdict()))
            except Exception as error:  # noqa: BLE001 - the waiting thread raises it
                build.set_exception(error)

        if not self._is_closed:
            task = self._loop.create_task(run(), name="mosaik status")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def _complete(self, reports: list[GroupReport], totals: Totals) -> NodeStatus:
        catalog = self._discovery.catalog()
        resources = self._roster.resources.reports()
        configs = (each.config for each in self._roster.groups())
        self._default_groups = frozenset(
            each.group_id.hex()
            for each in configs
            if each._section == DEFAULT_GROUP  # pyright: ignore[reportPrivateUsage]
        )
        self._last = replace(
            self._last,
            addresses=catalog.local().entry.addresses,
            time=time.time(),
            known_peers=len(catalog),
            groups=tuple(reports),
            streams=self._streams(),
            activity=totals.activity,
            refused=dict(totals.refused),
            loop_delay=self._delays.report(),
            memory_bytes=resident_bytes(),
            memory_limit=next((each.size for each in resources if each.kind == "memory"), None),
            resources=resources,
        )
        return self._last

    def _probe(self) -> None:
        self._delays.observe(self.stalled_for)
        self._probe_due = time.monotonic() + _PROBE_INTERVAL
        self._timer = self._loop.call_later(_PROBE_INTERVAL, self._probe)


async def _in_slices(groups: list[RunningGroup], visit: Callable[[RunningGroup], None]) -> None:
    """Call ``visit`` for each group, and let the event loop run regularly. There may be a thousand groups."""
    until = time.monotonic() + SLICE
    for running in groups:
        if time.monotonic() > until:
            await asyncio.sleep(0)
            until = time.monotonic() + SLICE
        visit(running)
