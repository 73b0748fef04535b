"""Skipping housekeeping changes nothing: each seed gives the same steps with and without it."""

from collections.abc import Callable, Sequence
from dataclasses import replace

import pytest
from msgspec import structs

from mosaik.consensus import Consensus, Effects, Input, Persist, View, steady, step
from mosaik.consensus.membership import reconfigure
from mosaik.consensus.messages import AppendEntries
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log import Log
from mosaik.consensus.state.roles import LeaderState
from tests.consensus.editing import edits
from tests.consensus.mutants import scenarios
from tests.planting import Change, returns, skips
from tests.simulation.core import Property, Scenario, Simulation
from tests.simulation.core.node import SimNode

Step = tuple[str, float, Effects, View]


class Recording(Simulation):
    """A run that keeps the effects and the view of every step, and compares them with ``expected``."""

    def __init__(self, seed: int, scenario: Scenario | None, expected: list[Step] | None) -> None:
        # That check would notice an outdated view before the comparison does.
        super().__init__(seed, scenario, ignored=frozenset({Property.LATEST_CONFIGURATION}))
        self.expected = expected
        self.recorded: list[Step] = []
        self.routine_steps = 0

    def observe(
        self, node: SimNode, inputs: Sequence[Input], before: View, effects: Effects
    ) -> None:
        assert node.core is not None
        self.routine_steps += effects.is_routine
        outcome = structs.replace(effects, is_routine=False)
        self.recorded.append((node.name, self.now, outcome, node.core.view))
        if self.expected is not None:
            at = len(self.recorded) - 1
            assert self.recorded[at:] == self.expected[at : at + 1], f"seed {self.seed}, step {at}"


def compare(seed: int, scenario: Scenario | None = None) -> float:
    """Require the same steps from both runs of a seed. Return the share of routine steps."""
    complete = Recording(seed, scenario, None)
    with pytest.MonkeyPatch.context() as patch:
        returns(steady.is_steady, False).plant(patch)
        complete.run_fault_phase()
    assert not complete.routine_steps
    skipping = Recording(seed, scenario, complete.recorded)
    skipping.run_fault_phase()
    assert skipping.steps == complete.steps
    return skipping.routine_steps / skipping.steps


def with_faults(*faults: str) -> Scenario:
    """Return a short scenario with only these faults."""
    return replace(scenarios.CHURN, seconds=5.0, joiners=3, faults=dict.fromkeys(faults, 1))


@pytest.mark.slow
def test_most_steps_of_a_healthy_group_are_routine() -> None:
    assert compare(0, replace(with_faults("crash"), fault_every=5.0)) > 0.6


@pytest.mark.slow
@pytest.mark.parametrize("scenario", [scenarios.READS, scenarios.CHURN, scenarios.GRANTS])
def test_skipping_housekeeping_changes_no_step_with_delayed_messages(scenario: Scenario) -> None:
    assert all(compare(seed, replace(scenario, delay=0.05)) for seed in range(3))


@pytest.mark.slow
def test_skipping_housekeeping_changes_no_step() -> None:
    assert sum(compare(seed) for seed in range(20)) > 20 * 0.2


class UnevenDisks(Simulation):
    """A run in which the leader's write often completes after the followers have acknowledged theirs."""

    def write(self, node: SimNode, write: Persist) -> None:
        node.disk_seconds = (0.001, 0.02)
        super().write(node, write)


def count_steps_that_could_wait(patch: pytest.MonkeyPatch) -> int:
    """Require that no step before the deadline has an effect if `can_wait` says so."""
    original, count = Consensus.step, 0

    def checked(core: Consensus, inputs: Sequence[Input], now: float, wall_ms: int) -> Effects:
        nonlocal count
        could_wait = bool(inputs) and now < core._deadline and core.can_wait(inputs)
        before, effects = core.view, original(core, inputs, now, wall_ms)
        if could_wait and effects.is_routine:
            count += 1
            # After a probe, a member may be told the commit index now or with the next heartbeat.
            bodies = [each.envelope.body for each in effects.send]
            urgent = [one for one in bodies if not isinstance(one, AppendEntries) or one.entries]
            outcome = (core.view, effects.write, effects.results, urgent)
            assert outcome == (before, None, [], []), "the inputs cannot wait"
        return effects

    patch.setattr(Consensus, "step", checked)
    for delay in (0.0, 0.02):
        UnevenDisks(0, replace(scenarios.READS, seconds=5.0, delay=delay)).run_fault_phase()
    return count


def test_inputs_that_can_wait_have_no_effect(monkeypatch: pytest.MonkeyPatch) -> None:
    assert count_steps_that_could_wait(monkeypatch) > 20


@pytest.mark.slow
@pytest.mark.parametrize(
    "bug",
    [
        edits(steady.can_wait, "// 2", "// 2 + 1"),
        edits(steady.can_wait, " or core.log.has_pending", ""),
        edits(steady.can_wait, " and core.log.stable >= commit_index", ""),
        edits(steady._acknowledged_index, " and reply.round <= progress.acked_round", ""),
    ],
    ids=["a quorum", "the next write", "an entry to apply", "a read"],
)
def test_input_that_wrongly_waits_is_detected(monkeypatch: pytest.MonkeyPatch, bug: Change) -> None:
    bug.plant(monkeypatch)
    with pytest.raises(AssertionError, match="cannot wait"):
        count_steps_that_could_wait(monkeypatch)


def omits_housekeeping(function: Callable[..., object]) -> Change:
    return edits(function, ".require_housekeeping()", "")


MEMBERS = with_faults("join", "remove member", "disk wipe")
BUGS: dict[str, tuple[Change, Scenario]] = {
    "a timer is late": (
        edits(step.Consensus.step, "now < self._deadline", "now < self._deadline + 0.01"),
        MEMBERS,
    ),
    "an input requires no housekeeping": (omits_housekeeping(step._handle), MEMBERS),
    "a message requires no housekeeping": (
        omits_housekeeping(step._receive),
        with_faults("remove member"),
    ),
    "a rejection requires no housekeeping": (
        omits_housekeeping(step._on_leader_message),
        with_faults("crash"),
    ),
    "the hard state requires no housekeeping": (omits_housekeeping(Core.mark_dirty), MEMBERS),
    "the leader's own write commits nothing": (skips(LeaderState.on_persisted), MEMBERS),
    "a pending change is ignored": (returns(reconfigure.has_pending_change, False), MEMBERS),
    "a compaction is ignored": (returns(Log.is_compacting, False), scenarios.COMPACTION),
    "an uncommitted configuration is ignored": (
        edits(steady._is_established, " or core.config_index > core.commit_index", ""),
        MEMBERS,
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize(("bug", "scenario"), BUGS.values(), ids=BUGS)
def test_comparison_detects_wrongly_skipped_housekeeping(bug: Change, scenario: Scenario) -> None:
    def compare_seeds() -> None:
        for seed in range(20):
            compare(seed, scenario)

    with pytest.MonkeyPatch.context() as patch:
        bug.plant(patch)
        with pytest.raises(AssertionError, match="step"):
            compare_seeds()
