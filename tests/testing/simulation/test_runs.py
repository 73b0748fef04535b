"""What a run of the simulator says of itself: its trace, how much it reached, how to see it again."""

from __future__ import annotations

import io
import os
import shlex
import subprocess
import sys
from collections import Counter
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from mosaik.cli.simulate import simulate
from mosaik.consensus.raft import election
from mosaik.consensus.state.core import Core
from mosaik.errors import ClusterLost, GroupTerminated, MosaikError
from mosaik.groups import Bonds, Group
from mosaik.testing.linearizability import Vacuous
from mosaik.testing.simulation import (
    Property,
    Scenario,
    SeedResult,
    Simulation,
    Summary,
    Violation,
    run_seed,
)
from mosaik.testing.simulation.checks import convergence, monitor
from mosaik.testing.simulation.runner import MIN_COVERAGE, replay_command, scenario_for_seed, shrink
from mosaik.testing.simulation.seeds import MIN_SEEDS
from mosaik.testing.simulation.workload.clients import PASSING
from mosaik.testing.simulation.world.node import SimNode
from mosaik.testing.simulation.world.scheduler import Scheduler
from tests.testing.simulation.bugs import BUGS
from tests.testing.simulation.telling import Watched, asked_under_load, busier

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.slow
def test_a_fault_that_does_nothing_does_not_count() -> None:
    """Newcomers that the scenario does not have are drawn, and never come."""
    drawn = replace(scenario_for_seed(1), faults={"join": 1.0, "crash": 4.0}, joiners=1)
    counts = run_seed(1, drawn).counts
    assert counts["fault: join"] == 1


@pytest.mark.slow
def test_replicas_read_what_has_left_their_memory() -> None:
    drawn = replace(scenario_for_seed(1), tail_entries=24)
    assert run_seed(1, drawn).counts["fetches"]


@pytest.mark.slow
def test_each_client_asks_for_one_thing_at_a_time() -> None:
    drawn = replace(scenario_for_seed(3), faults={"isolate leader": 3.0})
    simulation = Simulation(3, drawn).run()
    last: dict[object, float] = {}
    passing = 0
    for each in simulation.clients.recorded.operations():
        if each.client not in range(PASSING, drawn.clients):
            continue  # commands that are given together or by applications, and the last reads
        passing += each.client == PASSING
        if each.client != PASSING and each.client in last:
            assert last[each.client] <= each.call
        last[each.client] = each.call if each.ended is None else each.ended
    # A fault asks at most twice each time, and whom it asks for does not come back with more.
    assert 0 < passing <= 2 * simulation.ledger.counts["fault: isolate leader"]


def test_what_is_raised_in_a_seed_is_that_seeds_failure() -> None:
    def raises(*_: object) -> None:
        raise RuntimeError("the scheduler turns without end")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Simulation, "_enough", raises)
        outcome = run_seed(2)
    assert "the scheduler turns without end" in outcome.violation
    assert outcome.seed == 2


@pytest.mark.slow
def test_a_seed_gives_one_trace_whatever_the_hash_seed() -> None:
    def hashes(hash_seed: str) -> list[str]:
        program = (
            "from mosaik.testing.simulation import run_seed\n"
            "for seed in range(40, 44): print(f'{run_seed(seed).hash:08x}')\n"
        )
        return subprocess.run(
            [sys.executable, "-c", program],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            check=True,
            capture_output=True,
            text=True,
        ).stdout.split()

    first = hashes("1")
    assert first == hashes("2")
    assert len(set(first)) == 4, "different seeds, different traces"


@pytest.mark.slow
def test_a_trace_does_not_change_what_happens() -> None:
    trace = io.StringIO()
    assert run_seed(2, trace=trace).hash == run_seed(2).hash
    lines = trace.getvalue().splitlines()
    assert len(lines) > 1000
    assert any("crash" in line for line in lines)


@pytest.mark.parametrize("missing", MIN_COVERAGE)
def test_a_run_that_reaches_too_little_fails(missing: str) -> None:
    summary = Summary(MIN_COVERAGE, replay_command)
    for seed in range(MIN_SEEDS):
        seldom = seed >= MIN_COVERAGE[missing] * MIN_SEEDS - 1
        reached = Counter({name: 1 for name in MIN_COVERAGE if name != missing or not seldom})
        summary.add(SeedResult(seed, 0, 1, reached))
    assert summary.low_coverage == [missing]
    assert not summary.passed
    least = f"{MIN_COVERAGE[missing]:g}"
    assert f"too tame: {missing} happened less than {least} times a seed" in summary.lines()


def test_a_run_that_is_too_short_to_reach_enough_says_so() -> None:
    summary = Summary(MIN_COVERAGE, replay_command)
    for seed in range(MIN_SEEDS):
        assert summary.too_few_seeds
        assert summary.report()["too_few_seeds"]
        assert summary.passed
        summary.add(SeedResult(seed, 0, 1, Counter()))
    assert not summary.too_few_seeds
    assert not summary.passed


@pytest.mark.slow
@pytest.mark.timeout(180)
def test_a_failing_seed_is_shown_again_and_shrunk() -> None:
    # It shows within seconds, and each of the many tries ends there.
    bug = next(bug for bug in BUGS if bug.name == "a vote is not persisted")
    with pytest.MonkeyPatch.context() as patch:
        bug.plant(patch)
        failing = next(o for o in map(run_seed, range(20)) if o.violation)
        assert run_seed(failing.seed) == failing
        drawn = scenario_for_seed(failing.seed)
        tries: list[None] = []
        least = shrink(failing.seed, drawn, progress=lambda: tries.append(None))
        assert least is not None
        assert len(tries) == least.tries - 1
        assert Property.DURABLE_VOTE.value in least.outcome.violation
        assert run_seed(failing.seed, least.scenario) == least.outcome
        command = replay_command(failing.seed, least.scenario)
        asked = [word for word in shlex.split(command)[2:] if word != "--trace"]
        shown = CliRunner().invoke(simulate, asked)
        assert shown.exit_code == 1
        assert least.outcome.violation in shown.output, "the printed command shows the very same"
    assert len(least.scenario.faults) < len(drawn.faults)
    assert command.startswith(f"mosaik simulate --seed {failing.seed} --faults '")
    assert command.endswith(" --trace")
    assert shrink(failing.seed, least.scenario) is None, "without the bug it does not fail"


@pytest.mark.slow
def test_a_run_that_only_misses_its_goals_is_not_shrunk_to_one_that_must() -> None:
    """With no faults left it could never have enough of them."""
    failing = replace(scenario_for_seed(0), seconds=3.0, min_commands=10**6)
    least = shrink(0, failing)
    assert least is not None
    assert least.scenario == failing
    assert "commands and" in least.outcome.violation


@pytest.mark.slow
def test_what_fails_while_a_run_goes_on_for_its_goals_is_shrunk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def late(simulation: Simulation, *arguments: Any) -> Any:
        if simulation.scheduler.now > 5:
            simulation.failed(Violation(Property.ONE_VOTE, "planted"), "")
        return stepped(simulation, *arguments)

    stepped = Simulation.stepped
    monkeypatch.setattr(Simulation, "stepped", late)
    least = shrink(0, replace(scenario_for_seed(0), seconds=3.0))
    assert least is not None
    assert not least.scenario.faults
    assert least.scenario.min_commands == 0


@pytest.mark.parametrize(
    ("goals", "words"),
    [
        ({}, ""),
        ({"min_commands": 0, "min_faults": 0}, " --min-commands 0"),
        ({"min_commands": 9}, None),
    ],
)
def test_the_command_that_shows_a_seed_again_says_what_the_run_has_to_reach(
    goals: dict[str, Any], words: str | None
) -> None:
    command = replay_command(3, replace(scenario_for_seed(3), **goals))
    if words is None:
        words = " --min-commands 9 --min-faults 5"
    assert command == f"mosaik simulate --seed 3{words} --trace"


def test_a_rule_that_breaks_while_a_batch_is_written_ends_the_run() -> None:
    """What ships takes whatever a store raises for a failed write, opens it again, and goes on."""

    def refuse(*_: object) -> None:
        raise Violation(Property.ONE_VOTE, "planted")

    for when in ("before_write", "after_write"):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(monitor, when, refuse)
            assert "One Vote per Term: planted" in run_seed(2).violation


@pytest.mark.slow
def test_damage_is_found_by_whoever_reads_it() -> None:
    """Opening scans nothing: a replica meets a flipped bit when it applies the entry, or sends it."""
    flipping = replace(scenario_for_seed(1), faults={"bit flip": 3.0}, tail_entries=24, volatile=0)
    simulation = Simulation(1, flipping).run()
    assert simulation.ledger.counts["opened with damage inside"]
    # Peers gave it back: the observer, who reads all of a log that is opened, found nothing missing last.
    assert not any(node.disk.tampered for node in simulation.nodes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "faults"),
    [
        (1, {"clock jump": 2.0, "disk wipe": 5.0, "crash": 4.0}),
        (2, {"clock jump": 0.5, "isolate leader": 2.0}),
        (4, {"clock jump": 0.5, "isolate leader": 2.0}),
    ],
)
def test_clocks_are_set_right_in_the_end(seed: int, faults: dict[str, float]) -> None:
    """Else some are a year apart for good, and who has forgotten the others does not find them again."""
    drawn = replace(scenario_for_seed(seed), faults=faults, seconds=10.0)
    assert not run_seed(seed, drawn).violation


@pytest.mark.slow
def test_a_group_that_holds_together_by_its_leader_alone_is_noticed() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Group, "bonds", Mock(return_value=Bonds()))
        assert (
            "is not bonded with"
            in run_seed(5, replace(scenario_for_seed(5), seconds=10.0)).violation
        )


@pytest.mark.parametrize("error", [GroupTerminated, ClusterLost])
def test_a_node_that_takes_no_command_yet_is_asked_again(error: type[MosaikError]) -> None:
    """It is just leaving, or waits for somebody to look at its disk."""
    scheduler, node, probes = Scheduler(), Mock(), dict[SimNode, int]()
    node.loop.running = nullcontext
    node.group.execute.side_effect = error("not now")
    convergence._probe(Mock(scheduler=scheduler), node, probes)
    assert probes == {node: 0}
    scheduler.run_until(1.0)
    assert not probes, "so that the next look asks it again"


@pytest.mark.slow
def test_a_group_that_stays_dead_is_noticed() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(election, "start_pre_vote", Core.reset_election_timer)
        drawn = replace(scenario_for_seed(5), faults={"crash leader": 4.0}, seconds=10.0)
        assert Property.LIVENESS.value in run_seed(5, drawn).violation
    assert not run_seed(5, drawn).violation


@pytest.mark.slow
def test_where_no_leader_changes_a_history_shows_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    # Of two nodes none can be missed, so that no leader has to go at the end; nor do both lose entries then.
    monkeypatch.setattr(convergence, "_SCATTERED", 0.0)
    calm = Scenario(nodes=2, faults={}, min_faults=0, seconds=10.0, min_commands=200, clients=24)
    simulation = Watched(1, calm)
    simulation.run()
    assert not simulation.ledger.counts["elections"]
    with pytest.raises(Vacuous, match="during any of 0 changes of leaders"):
        simulation.assert_not_vacuous()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_history_of_a_seed_shows_something(seed: int) -> None:
    """The clients' history is checked in each run; here it is shown that there is something to check."""
    simulation = Watched(seed, busier(scenario_for_seed(seed)))
    simulation.run()
    operations = asked_under_load(simulation)
    simulation.assert_not_vacuous()
    assert sum(each.ended is None for each in operations) >= 5, "outcomes that nobody knows"


@pytest.mark.slow
def test_beyond_with_two_voters_ends_the_storm_and_strikes_once_there_are_three() -> None:
    """The operator resets stores until the victims are chosen: before that, a third voter may need it."""
    careful: list[bool] = []

    class LateThirdVoter(Simulation):
        def note(self, line: str) -> None:
            super().note(line)
            if line == "the world heals":
                careful.append(self.operator._is_careful)
                self.operator.newcomer(lambda: None)  # the scenario allows one

    scenario = Scenario(
        nodes=2, joiners=1, clients=2, faults={"connection reset": 5.0}, quorum_loss=True
    )
    assert LateThirdVoter(1, scenario).run().quorum_loss.struck
    assert careful == [False, True, True], "when the storm ends early, at the strike, at the end"
