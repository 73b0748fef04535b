"""``mosaik simulate``: whole groups on virtual time, under faults, from seeds."""

from __future__ import annotations

import json
import os
import sys
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any, TextIO

import click

from mosaik._util.validation import did_you_mean
from mosaik.cli.output import counting
from mosaik.errors import ConfigError

if TYPE_CHECKING:
    from mosaik.testing.simulation import Scenario

__all__ = ["simulate"]


@click.command()
@click.option(
    "--seeds", type=click.IntRange(1), help="How many; 50, or 1 with --seed.", show_default=False
)
@click.option("--seed", type=click.IntRange(0), help="The first; 0 when not given.")
@click.option("--quorum-loss", is_flag=True, help="Destroy too much, and expect a refusal.")
@click.option("--trace", is_flag=True, help="Of one seed: print everything that happens.")
@click.option("--shrink/--no-shrink", default=True, help="Look for the least that still fails.")
@click.option("--faults", help="Of one seed: only these, separated by commas.")
@click.option("--seconds", type=click.FloatRange(1), help="Of one seed: virtual seconds.")
@click.option("--nodes", type=click.IntRange(3, 9), help="Of one seed: how many found the group.")
@click.option("--joiners", type=click.IntRange(0, 9), help="Of one seed: how many join later.")
@click.option("--clients", type=click.IntRange(1, 99), help="Of one seed: how many ask.")
@click.option(
    "--min-commands",
    type=click.IntRange(0),
    help="Of one seed: go on until so many are acknowledged.",
)
@click.option(
    "--min-faults", type=click.IntRange(0), help="Of one seed: and so many faults happened."
)
@click.option("--workers", type=click.IntRange(1), help="Processes; one a core when not given.")
@click.option("--json", "as_json", is_flag=True, help="Print the outcome as JSON.")
def simulate(
    seeds: int | None,
    seed: int | None,
    quorum_loss: bool,
    trace: bool,
    shrink: bool,
    workers: int | None,
    as_json: bool,
    **changes: Any,
) -> None:
    """Run whole groups on virtual time, with faulty networks, clocks, processes and disks.

    Every seed is one run, and the same seed is the same run each time. What is broken is printed with the
    command that shows it again, and with the least that still breaks it. Ends with status 1 if a rule was
    broken, or if fifty seeds or more reached so little that they show nothing; fewer are not asked for that.
    """
    changes = {name: value for name, value in changes.items() if value is not None}
    from mosaik.testing.simulation.seeds import MIN_SEEDS

    if trace or changes:
        if seed is None:
            raise click.UsageError(
                "--trace and what changes a run need one seed: name it by --seed"
            )
        if seeds not in (None, 1):
            raise click.UsageError(
                "--trace and what changes a run need one seed: leave out --seeds"
            )
        seeds = None
    if seed is not None and seeds is None:
        passed = _one(seed, quorum_loss, trace, shrink and not trace, changes, as_json)
    else:
        workers = workers or os.cpu_count() or 1
        passed = _many(seed or 0, seeds or MIN_SEEDS, quorum_loss, shrink, workers, as_json)
    if not passed:
        raise click.exceptions.Exit(1)


def _many(
    first: int, seeds: int, quorum_loss: bool, shrunk: bool, workers: int, as_json: bool
) -> bool:
    from mosaik.testing.simulation import Summary, run_seeds
    from mosaik.testing.simulation.runner import (
        MIN_COVERAGE,
        replay_command,
        run_quorum_loss,
        run_seed,
        scenario_for_seed,
    )

    def replay(seed: int) -> str:
        return replay_command(seed, quorum_loss=quorum_loss)

    summary, began = Summary({} if quorum_loss else MIN_COVERAGE, replay), time.monotonic()
    with counting("simulating", seeds, "seeds") as count:
        run = run_quorum_loss if quorum_loss else run_seed
        for outcome in run_seeds(run, first, seeds, workers=workers):
            summary.add(outcome)
            if outcome.violation:  # a long run may be interrupted before its summary
                failed = (
                    f"seed {outcome.seed}: {outcome.violation}\n  replay: {replay(outcome.seed)}"
                )
                click.echo(failed, err=True)
            count(1)
    summary.seconds = time.monotonic() - began
    report = summary.report()
    lines = list(summary.lines())
    if shrunk and summary.failures:
        seed = summary.failures[0].seed
        least = _least(seed, scenario_for_seed(seed, quorum_loss=quorum_loss), quorum_loss)
        report |= least
        lines += _shown(least)
    click.echo(json.dumps(report, indent=2) if as_json else "\n".join(lines))
    return summary.passed


def _least(seed: int, scenario: Scenario, quorum_loss: bool) -> dict[str, dict[str, str]]:
    """What to add to a report: the least of a failing scenario that still fails."""
    from mosaik.testing.simulation.runner import replay_command, shrink

    with counting("shrinking", None, "scenarios") as count:
        least = shrink(seed, scenario, progress=lambda: count(1))
    if least is None:
        return {}
    command = replay_command(seed, least.scenario, quorum_loss=quorum_loss)
    return {"shrunk": {"replay": command, "violation": least.outcome.violation}}


def _shown(least: dict[str, dict[str, str]]) -> list[str]:
    return [f"{name}: {it['violation']}\n  replay: {it['replay']}" for name, it in least.items()]


def _one(
    seed: int, quorum_loss: bool, trace: bool, shrunk: bool, changes: dict[str, Any], as_json: bool
) -> bool:
    from mosaik.testing.simulation.runner import replay_command, run_seed, scenario_for_seed

    scenario = _changed(scenario_for_seed(seed, quorum_loss=quorum_loss), changes)
    outcome = run_seed(seed, scenario, trace=_trace_to(as_json) if trace else None)
    replay = replay_command(seed, scenario, quorum_loss=quorum_loss)
    least = _least(seed, scenario, quorum_loss) if shrunk and outcome.violation else {}
    if as_json:
        report = {
            "seed": seed,
            "hash": f"{outcome.hash:08x}",
            "steps": outcome.steps,
            "counts": dict(outcome.counts),
            "violation": outcome.violation,
            "replay": replay,
        }
        click.echo(json.dumps(report | least, indent=2))
    else:
        click.echo(f"seed {seed}: hash {outcome.hash:08x}, {outcome.steps} steps")
        for name, count in sorted(outcome.counts.items()):
            click.echo(f"  {name:<26}{count:6}")
        click.echo(outcome.violation or "no rule was broken")
        if outcome.violation and not trace:
            click.echo("\n".join([f"  replay: {replay}", *_shown(least)]))
    return not outcome.violation


def _trace_to(as_json: bool) -> TextIO:
    """Standard output is the outcome's alone when a program reads it."""
    return sys.stderr if as_json else sys.stdout


def _changed(scenario: Scenario, changes: dict[str, Any]) -> Scenario:
    from mosaik.testing.simulation.scenario import FAULTS

    chosen = changes.pop("faults", None)
    if chosen is not None:
        names = [name.strip() for name in chosen.split(",") if name.strip()]
        for name in names:
            if name not in FAULTS:
                raise ConfigError(f"no fault is called {name!r}; {did_you_mean(name, FAULTS)}")
        faults = {name: scenario.faults.get(name, FAULTS[name]) for name in names}
        changes |= {"faults": faults}
    if changes:
        # What is changed need not reach what a whole run must, unless that is said.
        changes = {"min_commands": 0, "min_faults": 0, **changes}
    return replace(scenario, **changes)
