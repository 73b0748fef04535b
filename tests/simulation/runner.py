"""Run one seed, format the command that replays it, and shrink a failing scenario."""

import random
import traceback
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple, TextIO

from tests.simulation.checks import Property, Violation
from tests.simulation.scenario import (
    Scenario,
    draw_scenario,
    with_coordination,
    with_exceptions,
    with_identities,
    with_machine,
    with_zones,
)
from tests.simulation.seeds import SeedResult
from tests.simulation.simulation import Simulation

__all__ = [
    "MIN_COORDINATION_COVERAGE",
    "MIN_COVERAGE",
    "MIN_FLOOD_COVERAGE",
    "MIN_LEASE_COVERAGE",
    "MIN_MACHINE_COVERAGE",
    "MIN_UPGRADE_COVERAGE",
    "ShrinkResult",
    "min_coverage",
    "replay_command",
    "run_coordination",
    "run_quorum_loss",
    "run_seed",
    "run_upgrades",
    "scenario_for_seed",
    "shrink",
]

#: The minimum mean per seed of each coverage counter. A batch of seeds that stays below it fails.
MIN_COVERAGE: Final = {
    "elections": 1.0,
    "truncations": 1.0,
    "config changes": 1.0,
    "restarts": 1.0,
    "suspect tails": 1.0,
    "session commands": 1.0,
    "session retries": 1.0,
    "snapshots": 1.0,
    "prunes": 1.0,
    "installs": 1.0,
    "restores": 1.0,
    "wake-ups": 1.0,
    "companion messages": 1.0,
    "quiescent failures": 0.05,
    "fixes deployed": 0.2,
    "leaves": 0.05,
    "keys reused": 1.0,
    "keys: purged": 0.1,
    "keys: send again": 0.1,
    "confirmed: transfer": 0.05,
    "confirmed: removal": 0.05,
    "leased reads: leader": 1.0,
    "leased reads: follower": 1.0,
    "witnessed reads": 1.0,
    "fault: deposed leader": 0.1,
    "recoveries beside clients": 0.1,
    "recoveries under full load": 0.1,
    "flood: acknowledged": 1.0,
}
#: What a batch must also reach if all its seeds have read leases.
MIN_LEASE_COVERAGE: Final = {
    "leased reads: leader": 3.0,
    "leased reads: follower": 3.0,
    "leases checked: leader": 50.0,
    "leases checked: follower": 50.0,
    "confirmed: read lease": 0.5,
}
#: What a batch must also reach if all its seeds have floods.
MIN_FLOOD_COVERAGE: Final = {
    "flood: acknowledged": 20.0,
    "flood: window narrowed": 0.3,
    "flood: backlog overtaken": 0.3,
    "flood: shed by a member": 0.3,
    "flood: shed by a client": 0.3,
    "flood: refused": 1.0,
    "flood: outcome unknown": 1.0,
}
#: The same for seeds with upgrades.
MIN_UPGRADE_COVERAGE: Final = {
    "activations": 1.0,
    "rollbacks": 0.5,
    "error: VersionNotInForce": 0.5,
    "terminated: GroupMismatch": 0.1,
    "installs": 1.0,
}
#: The same for seeds with new identities.
_MIN_IDENTITY_COVERAGE: Final = {
    "fault: new identity": 1.0,
    "addresses reused": 1.0,
    "voters succeeded": 1.0,
    "elections": 1.0,
    "installs": 1.0,
}
#: The same for seeds with coordination.
MIN_COORDINATION_COVERAGE: Final = {
    "non-vacuous histories": 0.8,
    "increments": 10.0,
    "weak reads": 50.0,
    "acquisitions": 5.0,
    "error: LeaseLost": 1.0,
    "leases expired": 5.0,
    "events watched": 50.0,
    "error: Compacted": 1.0,
    "elections": 1.0,
    "installs": 1.0,
}
#: The same for seeds with a `Machine`.
MIN_MACHINE_COVERAGE: Final = {
    "tips compared": 50.0,
    "uncommitted runs": 2.0,
    "slices cut short": 5.0,
    "commands fed": 10.0,
    "queries": 10.0,
    "events watched": 10.0,
    "timers fired": 5.0,
    "timers failed": 0.5,
    "tasks finished": 5.0,
    "task runs repeated": 2.0,
    "adoptions of tasks": 0.5,
    "returned commands failed": 0.5,
    "failures repeated under a key": 0.3,
    "keys reused": 0.5,
    "skipped: known key": 3.0,
    "skipped: revoked caller": 1.0,
    "skipped: out of sequence": 1.0,
    "skipped: timer not due": 0.3,
    "error: CommandFailed": 5.0,
    "error: TimeLimitExceeded": 0.5,
    "migrations cut short": 0.1,
    "writes beyond the version": 1.0,
    "migrations failed": 0.1,
    "changes without a version": 1.0,
    "rollbacks": 0.5,
    "releases overtaken": 0.1,
    "skipped: call not in force": 2.0,
    "writes of an addition": 2.0,
    "writes of an addition refused": 1.0,
    "refusals repeated under a key": 0.2,
    "runs with an edited default": 3.0,
    "installs": 1.0,
}


def min_coverage(scenario: Scenario) -> dict[str, float]:
    """Return the minimum coverage of a batch of scenarios of this kind."""
    if scenario.quorum_loss:
        return {}
    if scenario.machine:
        return MIN_MACHINE_COVERAGE
    if scenario.coordination:
        return MIN_COORDINATION_COVERAGE
    if scenario.identities:
        return _MIN_IDENTITY_COVERAGE
    return MIN_UPGRADE_COVERAGE if scenario.upgrades else MIN_COVERAGE


def scenario_for_seed(
    seed: int,
    *,
    quorum_loss: bool = False,
    upgrades: bool = False,
    coordination: bool = False,
    exceptions: bool = False,
    machine: bool = False,
    leases: bool = False,
    witnesses: bool = False,
    zones: bool = False,
    identities: bool = False,
    floods: bool = False,
) -> Scenario:
    """Return the scenario that a seed draws; see `draw_scenario`. One with upgrades has snapshots."""
    rng = random.Random(seed)
    drawn = draw_scenario(rng, quorum_loss=quorum_loss, leases=leases, witnesses=witnesses)
    if floods:
        drawn = replace(drawn, floods=True)
    if zones:
        drawn = with_zones(drawn, rng)
    if identities:
        drawn = with_identities(drawn, rng)
    if upgrades:
        return replace(
            drawn, upgrades=True, exceptions=False, snapshot_entries=drawn.snapshot_entries or 20
        )
    if machine:
        return with_machine(drawn)
    if exceptions:
        return with_exceptions(drawn)
    return with_coordination(drawn) if coordination else drawn


def run_seed(
    seed: int, scenario: Scenario | None = None, *, trace: TextIO | None = None
) -> SeedResult:
    """Run one simulation to completion.

    Args:
        seed: Determines every random choice of the run.
        scenario: Overrides the scenario that the seed draws.
        trace: A stream that receives one line per event.

    Returns:
        The result. A property violation or an unexpected exception is reported in
        `SeedResult.violation` and is not raised.
    """
    return _run(seed, scenario, trace).result


class _Run(NamedTuple):
    """A finished run, with the details that shrinking needs."""

    result: SeedResult
    violated: Property | None
    fault_phase_seconds: float


def _run(seed: int, scenario: Scenario | None, trace: TextIO | None = None) -> _Run:
    simulation = Simulation(seed, scenario, trace=trace)
    violated: Property | None = None
    message = ""
    try:
        simulation.run()
    except Violation as violation:
        violated, message = violation.property, str(violation)
    except Exception as error:  # one failing seed must not stop the others
        frame = traceback.extract_tb(error.__traceback__)[-1]
        violated = Property.NO_BUG_REPORTED
        message = f"{error!r}, raised in {frame.filename}:{frame.lineno}"
    world = simulation.world
    if message:
        message = f"after {world.now:.3f} s: {message}"
    result = SeedResult(seed, world.hash, world.steps, world.ledger.counts, message)
    return _Run(result, violated, simulation.fault_phase_seconds)


def run_quorum_loss(seed: int) -> SeedResult:
    """Run one seed with a scenario that destroys data on a majority of the voters."""
    return run_seed(seed, scenario_for_seed(seed, quorum_loss=True))


def run_upgrades(seed: int) -> SeedResult:
    """Run one seed with a scenario that upgrades the nodes' code during the faults."""
    return run_seed(seed, scenario_for_seed(seed, upgrades=True))


def run_coordination(seed: int) -> SeedResult:
    """Run one seed with a scenario in which real clients use keys, leases, locks and watches."""
    return run_seed(seed, scenario_for_seed(seed, coordination=True))


def replay_command(
    seed: int, scenario: Scenario | None = None, *, quorum_loss: bool = False
) -> str:
    """Return the `make simulate` command that repeats a run and prints its trace.

    Args:
        seed: The seed of the run.
        scenario: The scenario of the run. Each difference from the seed's own becomes an option.
        quorum_loss: Whether the run used `--quorum-loss`.
    """
    machine = scenario is not None and scenario.machine
    upgrades = scenario is not None and scenario.upgrades and not machine
    coordination = scenario is not None and scenario.coordination
    zones = scenario is not None and bool(scenario.zones)
    identities = scenario is not None and scenario.identities
    draw = partial(
        scenario_for_seed, seed, quorum_loss=quorum_loss, zones=zones, identities=identities
    )
    leases = scenario is not None and scenario.leases and not draw().leases
    witnesses = scenario is not None and scenario.witnesses and not draw().witnesses
    floods = scenario is not None and scenario.floods and not draw().floods
    draw = partial(draw, witnesses=witnesses, floods=floods)
    drawn = draw(upgrades=upgrades, coordination=coordination, machine=machine, leases=leases)
    words = [f"--seed {seed}"]
    if leases:
        words.append("--leases")
    if witnesses:
        words.append("--witnesses")
    if floods:
        words.append("--floods")
    if zones:
        words.append("--zones")
    if identities:
        words.append("--identities")
    if quorum_loss:
        words.append("--quorum-loss")
    if upgrades:
        words.append("--upgrades")
    if machine:
        words.append("--machine")
    if coordination:
        words.append("--coordination")
    if scenario is not None and scenario.exceptions and not drawn.exceptions:
        words.append("--exceptions")
        drawn = draw(exceptions=True, leases=leases)
    if scenario is not None and scenario != drawn:
        # Any override resets both minimums to zero, and one option is needed to trigger that.
        words += _overrides(scenario, drawn) or ["--min-commands 0"]
    return f'make simulate ARGS="{" ".join(words)} --trace"'


def _overrides(scenario: Scenario, drawn: Scenario) -> list[str]:
    options: list[str] = []
    if set(scenario.faults) != set(drawn.faults):
        options.append("--faults '" + ",".join(scenario.faults) + "'")
    for name in ("nodes", "joiners", "clients", "seconds"):
        value = getattr(scenario, name)
        if value != getattr(drawn, name):
            options.append(f"--{name} {value!r}")  # a rounded float would give a different run
    minimums = {"min-commands": scenario.min_commands, "min-faults": scenario.min_faults}
    return options + [f"--{name} {value}" for name, value in minimums.items() if value]


class ShrinkResult(NamedTuple):
    """The smallest failing scenario that `shrink` reached.

    Attributes:
        scenario: The reduced scenario.
        result: The result of running it.
        runs: Number of scenarios that were run, including the original.
    """

    scenario: Scenario
    result: SeedResult
    runs: int


def shrink(
    seed: int, scenario: Scenario, *, progress: Callable[[], object] = lambda: None
) -> ShrinkResult | None:
    """Reduce a failing scenario for as long as it violates the same property.

    The duration is reduced first, which makes later runs cheaper. Fault types are then removed in
    halves, quarters and so on (delta debugging; Zeller and Hildebrandt, 2002). Joiners, clients and
    nodes are removed last.

    Args:
        seed: The failing seed.
        scenario: The scenario in which it fails.
        progress: Called before each candidate scenario runs.

    Returns:
        The smallest failing scenario, or None if `scenario` does not fail.
    """
    best = _run(seed, scenario)
    if best.violated is None:
        return None
    runs, candidates, still_fails = 1, _candidates(scenario, best.fault_phase_seconds), None
    with suppress(StopIteration):
        while True:
            candidate = candidates.send(still_fails)
            runs += 1
            progress()
            run = _run(seed, candidate)
            still_fails = run.violated is best.violated
            if still_fails:
                scenario, best = candidate, run
    return ShrinkResult(scenario, best.result, runs)


def _candidates(best: Scenario, duration: float) -> Generator[Scenario, bool | None]:
    """Yield ever smaller scenarios. The caller sends back whether each one still fails."""
    # Replace the minimums with a fixed duration. With fewer faults and clients a correct group might
    # never reach them. If missing them was the failure, there is nothing to shrink.
    timed = replace(best, min_commands=0, min_faults=0, seconds=max(best.seconds, duration))
    if timed != best:
        if not (yield timed):
            return
        best = timed
    while best.seconds > 2 and (yield (shorter := replace(best, seconds=best.seconds / 2))):
        best = shorter
    chunk = len(best.faults)
    while chunk:
        start = 0
        while start < len(names := list(best.faults)):
            kept = names[:start] + names[start + chunk :]
            fewer = replace(best, faults={name: best.faults[name] for name in kept})
            if (yield fewer):
                best = fewer
            else:
                start += chunk
        chunk //= 2
    for name, minimum in (("joiners", 0), ("clients", 1), ("nodes", 3)):
        while (value := getattr(best, name)) > minimum:
            smaller = replace(best, **{name: value - 1})
            if not (yield smaller):
                break
            best = smaller
