"""Bugs that let new work starve the recovery of a member. An idle group recovers in spite of each."""

from dataclasses import replace

import pytest

from mosaik.consensus.membership import reconfigure
from mosaik.consensus.raft import leader
from mosaik.consensus.state.core import Core
from mosaik.replica.snapshots.download import Window
from tests.planting import replaces
from tests.simulation import Property, Scenario
from tests.simulation.bugs.bug import bug

__all__: list[str] = []

_LOADED = Scenario(
    recovers_under_load=True, faults={}, clients=2, seconds=4.0, min_commands=0, min_faults=0
)


@bug(Property.LIVENESS, seeds=2, scenario=_LOADED)
def leader_fetches_one_message_at_a_time(patch: pytest.MonkeyPatch) -> None:
    """Each fetch waits for a write that adds more, so a follower falls further behind."""
    replaces(leader._fetch_limit, lambda core, progress: core.parameters.message_bytes).plant(patch)


@bug(Property.LIVENESS, seeds=4, scenario=_LOADED)
def lagging_member_writes_no_more_than_the_others(patch: pytest.MonkeyPatch) -> None:
    """A follower stays as far behind as it was."""
    replaces(Core._write_limit, lambda self: self.parameters.write_bytes).plant(patch)


@bug(Property.LIVENESS, seeds=4, scenario=_LOADED)
def learner_is_measured_against_last_index(patch: pytest.MonkeyPatch) -> None:
    """A learner must store within one heartbeat what the voters take longer to store."""

    def raise_required_index(core: Core) -> None:
        state = core.reconfigure
        state.required_index = state.next_required_index
        state.next_required_index = core.log.last_index

    replaces(reconfigure._raise_required_index, raise_required_index).plant(patch)


@bug(Property.LIVENESS, seeds=10, scenario=replace(_LOADED, snapshot_entries=15))
def busy_sender_shrinks_snapshot_window(patch: pytest.MonkeyPatch) -> None:
    """The receiver takes each late answer for a queue on the link, so the snapshot crawls."""
    original = Window.on_received

    def on_received(self: Window, offset: int, now: float, sent_at: float) -> None:
        self.loop_lag = float("-inf")  # The link then never counts as clear.
        original(self, offset, now, sent_at)

    replaces(Window.on_received, on_received).plant(patch)
