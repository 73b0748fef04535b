"""Rules for changes of the settings. The scenarios run in the simulator, because they are about timers."""

from dataclasses import replace

from mosaik.consensus import ChangeSettings, Consensus, View
from mosaik.consensus.membership import reconfigure
from mosaik.consensus.messages import AppendEntries
from mosaik.consensus.raft import follower, leader
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log_time import STEP_AFTER
from mosaik.consensus.state.roles import FollowerState
from mosaik.primitives.membership import GroupSettings, Timeouts
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, group, in_flight, inject, view_of
from tests.consensus.rules.rule import rule
from tests.consensus.state.clocks import YEAR, Clocks, about
from tests.planting import bug, returns, skips
from tests.simulation.core import NodePlan, Scenario, Simulation
from tests.simulation.core.node import SimNode

QUIET = Scenario(expect=3, seconds=3.0, fault_every=0.0, submit_every=0.0)
SLOW = Timeouts(3.0, 0.1, 10, 9.0, 0.5, 2.0, 2.0)
FAST = Timeouts(0.05, 0.01, 10, 0.2, 0.1, 2.0, 2.0)


def _view(node: SimNode) -> View:
    assert node.core is not None
    return node.core.view


def _cluster(scenario: Scenario = QUIET) -> tuple[Simulation, list[SimNode]]:
    """Return a running cluster and its nodes, the leader first."""
    simulation = Simulation(1, scenario)
    simulation.run_fault_phase()
    return simulation, sorted(simulation.nodes.values(), key=lambda n: not _view(n).is_leader)


def _config_index(node: SimNode) -> int:
    assert node.core is not None
    return node.core._core.config_index


def _change(simulation: Simulation, node: SimNode, timeouts: Timeouts, index: int = 0) -> None:
    change = ChangeSettings(index or _config_index(node), GroupSettings(5, False, timeouts))
    simulation.step(node, [change])


def _require_stable(simulation: Simulation, nodes: list[SimNode], seconds: float) -> None:
    """Run for a while, in which the nodes must keep their leader."""
    expected, end = _view(nodes[0]).leader, simulation.now + seconds
    assert expected is not None
    while simulation.now < end:
        simulation.run_until(simulation.now + 0.01)
        assert [_view(node).leader for node in nodes] == [expected] * len(nodes)


@rule(
    "Heartbeats can be slowed down and sped up without an election.",
    bug("the next heartbeat is not brought forward", skips(leader.on_timeouts_changed)),
    bug(
        "the leader applies a shorter timeout to the time before the change",
        edits(leader.on_timeouts_changed, "progress.last_heard = core.now", "pass"),
    ),
)
def changing_timeouts_keeps_the_leader() -> None:
    simulation, nodes = _cluster()
    _change(simulation, nodes[1], SLOW)
    _require_stable(simulation, nodes, 7.0)
    assert [_view(node).timeouts for node in nodes] == [SLOW] * 3
    assert nodes[0].core is not None
    # Just before a heartbeat, the leader has heard nothing for much longer than the new timeout.
    simulation.run_until(nodes[0].core._core.leader.heartbeat_deadline - 0.0001)
    _change(simulation, nodes[0], FAST)
    _require_stable(simulation, nodes, 1.0)
    _change(simulation, nodes[0], SLOW)
    _require_stable(simulation, nodes, 1.0)
    _change(simulation, nodes[0], FAST)
    _require_stable(simulation, nodes, 1.0)
    assert [_view(node).timeouts for node in nodes] == [FAST] * 3


@rule(
    "A member that lacks the newest configuration uses the leader's timeouts.",
    bug("the leader does not send its timeouts", returns(leader._timeouts_for, None)),
)
def lagging_member_follows_slow_heartbeats() -> None:
    simulation, nodes = _cluster(replace(QUIET, message_bytes=100, window=1))
    first, lagging = nodes[0], nodes[2]
    simulation.crash(lagging)
    simulation.step(first, [simulation.workload.submit(first, 20)])
    _change(simulation, first, SLOW)
    simulation.run_until(simulation.now + 2.0)
    lagging.disk_seconds = (2.0, 2.0)
    simulation.start(lagging)
    simulation.run_until(simulation.now + 0.5)
    _require_stable(simulation, nodes, 6.0)
    assert _config_index(lagging) < _config_index(first)


@rule(
    "The election timer restarts when the timeouts change.",
    bug(
        "timers keep their old deadlines",
        edits(reconfigure.update_timeouts, "core.reset_election_timer()", "pass"),
    ),
)
def one_message_with_longer_timeouts_is_enough() -> None:
    simulation, nodes = _cluster()
    simulation.crash(nodes[2])
    _change(simulation, nodes[0], SLOW)
    simulation.run_until(simulation.now + 0.5)
    simulation.start(nodes[2])
    simulation.run_until(simulation.now + 0.5)
    _require_stable(simulation, nodes, 4.0)


@rule(
    "A change that was validated against an earlier configuration is ignored.",
    bug("the leader appends any change", returns(reconfigure._is_current, True)),
)
def stale_change_is_ignored() -> None:
    simulation, nodes = _cluster()
    index = _config_index(nodes[0])
    for timeouts in (SLOW, FAST):
        _change(simulation, nodes[1], timeouts, index)
        simulation.run_until(simulation.now + 0.5)
    assert [_view(node).timeouts for node in nodes] == [SLOW] * 3


@rule(
    "Changed timeouts survive restarts and changes of the members.",
    bug(
        "a replica starts with its declared timeouts",
        edits(Consensus.__init__, "core.set_timeouts(core.recorded_timeouts)", "pass"),
    ),
    bug(
        "a change of the members drops the timeouts",
        edits(reconfigure.propose, "or core.settings", "or replace(core.settings, timeouts=None)"),
    ),
)
def timeouts_survive_restart_and_join() -> None:
    simulation, nodes = _cluster()
    _change(simulation, nodes[0], SLOW)
    nodes.append(simulation.add(NodePlan()))
    simulation.run_until(simulation.now + 4.0)
    assert [_view(node).timeouts for node in nodes] == [SLOW] * 4
    simulation.crash(nodes[1])
    nodes[1].start(simulation.now, simulation.rng)
    assert _view(nodes[1]).timeouts == SLOW


@rule(
    "Changed timeouts set the pace of heartbeats and elections.",
    bug(
        "the declared timeouts stay in force",
        edits(Core.set_timeouts, "self._declared.with_timeouts(timeouts)", "self._declared"),
    ),
)
def changed_timeouts_take_effect() -> None:
    transcript = group(1, 2, 3)
    _change(transcript, transcript._one("1"), SLOW)
    do(transcript, "run 1", f"tick {2 * SLOW.heartbeat_interval}")
    assert len(in_flight(transcript, 1, 2, AppendEntries)) == 2
    assert view_of(transcript, 2).leader == core_of(transcript, 1).me


@rule(
    "Log time follows the clocks of a majority, however slow the heartbeats that report them are.",
    bug(
        "the reports expire by the declared timeouts",
        edits(Core.set_timeouts, "2 * self.parameters", "2 * self._declared"),
    ),
)
def slow_heartbeats_still_compare_clocks() -> None:
    clocks = Clocks()
    _change(clocks, clocks._one("1"), SLOW)
    clocks.do("run 5")
    clocks.errors = {"n1": YEAR, "n2": YEAR}
    clocks.do(f"run {STEP_AFTER + 15}")
    assert clocks.error() == about(YEAR)


@rule(
    "A follower uses the timeouts in a heartbeat at once, and only while it follows that leader.",
    bug(
        "it waits for its next timer",
        edits(follower._record_contact, "core.require_housekeeping()", "pass"),
    ),
    bug(
        "it keeps them as the next leader, although no log has them",
        edits(FollowerState.on_leader_change, " = self.leader_timeouts", ""),
    ),
)
def timeouts_of_heartbeat_end_with_its_leader() -> None:
    transcript = group(1, 2, 3)
    last = core_of(transcript, 1).log.last
    inject(transcript, 1, 2, AppendEntries(1, last, b"", last.index, round=99, timeouts=SLOW))
    assert view_of(transcript, 2).timeouts == SLOW
    do(transcript, "crash 1", "drop all", "campaign 2", "deliver")
    view = view_of(transcript, 2)
    assert (view.is_leader, view.timeouts) == (True, None)
