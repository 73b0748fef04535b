"""Bugs in witness reads. Each lets a deposed leader give a worker a stale answer."""

import asyncio
from functools import partial
from weakref import WeakKeyDictionary

import pytest

from mosaik.primitives.testimony import Testimony
from mosaik.protocol.calls.witness import WitnessPublisher, WitnessReader
from tests.planting import replaces
from tests.simulation import Property, Scenario
from tests.simulation.bugs.bug import bug

__all__ = ["evidence_is_read_before_the_call", "file_of_dead_member_testifies"]

witness_bug = partial(bug, Property.READ_LINEARIZABLE, witnesses=True)
_short_run = partial(
    Scenario,
    witnesses=True,
    clients=1,
    think_seconds=0.1,
    seconds=8.0,
    min_commands=0,
    min_faults=0,
)


@witness_bug(seeds=3, scenario=_short_run(faults={"deposed leader": 3.0}))
def evidence_is_read_before_the_call(patch: pytest.MonkeyPatch) -> None:
    """With each frame, a worker reads the evidence for the next one."""
    read, ahead = WitnessReader.read, WeakKeyDictionary[WitnessReader, bytes]()

    def read_ahead(self: WitnessReader, cluster_id: bytes) -> bytes:
        evidence, ahead[self] = ahead.get(self, b""), read(self, cluster_id)
        return evidence

    replaces(read, read_ahead).plant(patch)


@witness_bug(seeds=5, scenario=_short_run(faults={"deposed leader": 3.0}))
def term_is_published_after_the_vote(patch: pytest.MonkeyPatch) -> None:
    """A member changes its file in the background, one heartbeat interval after the step."""
    follow = WitnessPublisher.follow

    def follow_later(self: WitnessPublisher, testimony: Testimony | None) -> None:
        asyncio.get_running_loop().call_later(0.2, follow, self, testimony)

    replaces(follow, follow_later).plant(patch)


@witness_bug(seeds=20, scenario=_short_run(faults={"move": 3.0}))
def file_of_dead_member_testifies(patch: pytest.MonkeyPatch) -> None:
    """A worker trusts any file that still has its name, although the member now runs on another host."""

    def read_by_name(self: WitnessReader, cluster_id: bytes) -> bytes:
        try:
            return self._files.open(cluster_id.hex()).read()
        except OSError:
            return b""

    replaces(WitnessReader.read, read_by_name).plant(patch)
