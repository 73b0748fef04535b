"""Seeds of whole groups: running one, and finding the least of it that still fails."""

from __future__ import annotations

import random
import traceback
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import replace
from typing import Final, NamedTuple, TextIO

from mosaik.testing.simulation.checks import Property, Violation
from mosaik.testing.simulation.scenario import Scenario, draw
from mosaik.testing.simulation.seeds import SeedResult
from mosaik.testing.simulation.simulation import Simulation

__all__ = [
    "MIN_COVERAGE",
    "Shrunk",
    "replay_command",
    "run_quorum_loss",
    "run_seed",
    "scenario_for_seed",
    "shrink",
]

#: What must happen so often in a seed, on average.
MIN_COVERAGE: Final = {
    **dict.fromkeys(("elections", "truncations", "changes", "restarts", "suspect tails"), 1.0),
    **dict.fromkeys(("in sessions", "given again"), 1.0),
    **dict.fromkeys(("left", "told: somebody else leads", "told: a node is removed"), 0.05),
}


def scenario_for_seed(seed: int, *, quorum_loss: bool = False) -> Scenario:
    """The scenario that a seed draws."""
    return draw(random.Random(seed), quorum_loss=quorum_loss)


def run_seed(
    seed: int, scenario: Scenario | None = None, *, trace: TextIO | None = None
) -> SeedResult:
    """Runs one seed to its end.

    Args:
        scenario: in the place of the one that the seed draws.
        trace: where to write what happens.
    """
    return _attempt(seed, scenario, trace).outcome


class _Attempt(NamedTuple):
    """What a run came to, which rule it broke, if any, and how many seconds its storm lasted."""

    outcome: SeedResult
    broken: Property | None
    storm: float


def _attempt(seed: int, scenario: Scenario | None, trace: TextIO | None = None) -> _Attempt:
    simulation = Simulation(seed, scenario, trace=trace)
    broken: Property | None = None
    violation = ""
    try:
        simulation.run()
    except Violation as found:
        broken, violation = found.property, str(found)
    except Exception as error:  # noqa: BLE001  # one seed's end, whatever it was, must not hide the others
        last = traceback.extract_tb(error.__traceback__)[-1]
        broken = Property.NO_BUG_REPORTED
        violation = f"{error!r}, raised in {last.filename}:{last.lineno}"
    if violation:
        violation = f"after {simulation.scheduler.now:.3f} s: {violation}"
    counts = simulation.ledger.counts
    outcome = SeedResult(seed, simulation.hash, simulation.steps, counts, violation)
    return _Attempt(outcome, broken, simulation.storm)


def run_quorum_loss(seed: int) -> SeedResult:
    """Runs one seed whose faults destroy more than the group can stand; it must refuse."""
    return run_seed(seed, scenario_for_seed(seed, quorum_loss=True))


def replay_command(
    seed: int, scenario: Scenario | None = None, *, quorum_loss: bool = False
) -> str:
    """How a person sees one seed's trace.

    Args:
        scenario: the one that is run; the options say what differs from the one that the seed draws.
    """
    drawn = scenario_for_seed(seed, quorum_loss=quorum_loss)
    words = ["mosaik simulate", f"--seed {seed}"]
    if quorum_loss:
        words.append("--quorum-loss")
    if scenario is not None:
        if set(scenario.faults) != set(drawn.faults):
            words.append("--faults '" + ",".join(scenario.faults) + "'")
        for name in ("nodes", "joiners", "clients", "seconds"):
            value = getattr(scenario, name)
            if value != getattr(drawn, name):
                words.append(f"--{name} {value!r}")  # to the last bit, or it is another run
        if scenario != drawn:
            # What is changed need not reach what a whole run must, unless it is said.
            words += [f"--{name} {value}" for name, value in _goals(scenario).items() if value]
            words += [] if len(words) > 2 + quorum_loss else ["--min-commands 0"]
    return " ".join([*words, "--trace"])


def _goals(scenario: Scenario) -> dict[str, int]:
    return {"min-commands": scenario.min_commands, "min-faults": scenario.min_faults}


class Shrunk(NamedTuple):
    """The least that was found to fail.

    Attributes:
        outcome: of it.
        tries: how many scenarios were run.
    """

    scenario: Scenario
    outcome: SeedResult
    tries: int


def shrink(
    seed: int, scenario: Scenario, *, progress: Callable[[], object] = lambda: None
) -> Shrunk | None:
    """Takes away from a failing scenario what it does not need, as long as the same rule is broken.

    Returns:
        None when the scenario does not fail.
    """
    best = _attempt(seed, scenario)
    if best.broken is None:
        return None
    tries, candidates, still = 1, _smaller(scenario, best.storm), None
    with suppress(StopIteration):
        while True:
            smaller = candidates.send(still)
            tries += 1
            progress()
            found = _attempt(seed, smaller)
            still = found.broken is best.broken
            if still:
                scenario, best = smaller, found
    return Shrunk(scenario, best.outcome, tries)


def _smaller(least: Scenario, storm: float) -> Generator[Scenario, bool | None, None]:
    """Scenarios that are a little less than the least so far; is told of each whether it still fails.

    What makes the next tries shorter comes first. Faults go in halves, quarters and so on, as in "delta
    debugging" (Zeller and Hildebrandt, 2002).
    """
    # The same run, whose length is given: with fewer faults and clients it might never reach its goals, which
    # is no failure of the group. If it failed for that very reason there is nothing to take away.
    timed = replace(least, min_commands=0, min_faults=0, seconds=max(least.seconds, storm))
    if timed != least:
        if not (yield timed):
            return
        least = timed
    while least.seconds > 2 and (yield (shorter := replace(least, seconds=least.seconds / 2))):
        least = shorter
    part = len(least.faults)
    while part:
        at = 0
        while at < len(names := list(least.faults)):
            kept = names[:at] + names[at + part :]
            fewer = replace(least, faults={name: least.faults[name] for name in kept})
            if (yield fewer):
                least = fewer
            else:
                at += part
        part //= 2
    for name, fewest in (("joiners", 0), ("clients", 1), ("nodes", 3)):
        while (value := getattr(least, name)) > fewest:
            less = replace(least, **{name: value - 1})
            if not (yield less):
                break
            least = less
