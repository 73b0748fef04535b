"""``make simulate``: run deterministic fault simulations of a group."""

import json
import os
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, NamedTuple, TextIO

import click

from mosaik._util.validation import did_you_mean
from mosaik.cli.options import json_option
from mosaik.cli.output import progress_bar
from tests.simulation import Scenario, SeedResult, Summary, run_seeds
from tests.simulation.runner import (
    MIN_FLOOD_COVERAGE,
    MIN_LEASE_COVERAGE,
    min_coverage,
    replay_command,
    run_seed,
    scenario_for_seed,
    shrink,
)
from tests.simulation.scenario import (
    CLIENT_FAULTS,
    FAULTS,
    IDENTITY_FAULTS,
    LEASE_FAULTS,
    WITNESS_FAULTS,
    ZONE_FAULTS,
)
from tests.simulation.seeds import MIN_SEEDS


class _Kind(NamedTuple):
    """The options that select the kind of scenario. At most one is set, apart from the last four."""

    quorum_loss: bool
    upgrades: bool
    coordination: bool
    exceptions: bool
    machine: bool
    identities: bool
    leases: bool
    witnesses: bool
    zones: bool
    floods: bool

    def scenario(self, seed: int) -> Scenario:
        return scenario_for_seed(seed, **self._asdict())

    def run(self, seed: int) -> SeedResult:
        return run_seed(seed, self.scenario(seed))


@click.command()
@click.option(
    "--seeds",
    type=click.IntRange(1),
    help="Number of seeds to run.  [default: 50, or 1 with --seed]",
    show_default=False,
)
@click.option("--seed", type=click.IntRange(0), help="First seed.  [default: 0]")
@click.option(
    "--quorum-loss",
    is_flag=True,
    help="Destroy a quorum, and check that the group refuses to continue.",
)
@click.option(
    "--upgrades", is_flag=True, help="Also upgrade and roll back the nodes' code during the faults."
)
@click.option(
    "--coordination",
    is_flag=True,
    help="Run clients that use keys, leases, locks and watches, and inject faults into them too.",
)
@click.option(
    "--exceptions", is_flag=True, help="Send commands that raise in every seed, not one in five."
)
@click.option(
    "--machine", is_flag=True, help="Run a Machine with random code, timers, tasks and migrations."
)
@click.option(
    "--identities", is_flag=True, help="Restart nodes as new peers, often at their old addresses."
)
@click.option("--leases", is_flag=True, help="Use read leases in every seed, not one in four.")
@click.option(
    "--witnesses", is_flag=True, help="Use witness reads in every seed, not one in three."
)
@click.option("--zones", is_flag=True, help="Put the nodes into zones, and let learners depart.")
@click.option("--floods", is_flag=True, help="Overload the group in every seed, not one in six.")
@click.option("--trace", is_flag=True, help="Print every event (one seed only).")
@click.option("--shrink/--no-shrink", default=True, help="Minimize a failing scenario.")
@click.option("--faults", help="Comma-separated faults to inject (one seed only).")
@click.option(
    "--seconds", type=click.FloatRange(1), help="Duration in virtual seconds (one seed only)."
)
@click.option(
    "--nodes", type=click.IntRange(3, 9), help="Number of initial voters (one seed only)."
)
@click.option(
    "--joiners", type=click.IntRange(0, 9), help="Number of nodes that join later (one seed only)."
)
@click.option("--clients", type=click.IntRange(1, 99), help="Number of clients (one seed only).")
@click.option(
    "--min-commands",
    type=click.IntRange(0),
    help="Run until this many commands are acknowledged (one seed only).",
)
@click.option(
    "--min-faults",
    type=click.IntRange(0),
    help="Run until this many faults were injected (one seed only).",
)
@click.option(
    "--workers", type=click.IntRange(1), help="Number of processes.  [default: one per core]"
)
@json_option
def simulate(
    seeds: int | None,
    seed: int | None,
    quorum_loss: bool,
    upgrades: bool,
    coordination: bool,
    exceptions: bool,
    machine: bool,
    identities: bool,
    leases: bool,
    witnesses: bool,
    zones: bool,
    floods: bool,
    trace: bool,
    shrink: bool,
    workers: int | None,
    as_json: bool,
    **changes: Any,
) -> None:
    """Run deterministic fault simulations of a group.

    Runs the real code on virtual time, with faults in networks, clocks, processes and disks. The
    same seed always gives the same run. Each violation is printed with a command that replays it,
    and the first one also with a minimized scenario.

    Exits with status 1 if a property is violated, or if a run of 50 or more seeds covered too few
    situations to be meaningful.
    """
    changes = {name: value for name, value in changes.items() if value is not None}
    kind = _Kind(
        quorum_loss,
        upgrades,
        coordination,
        exceptions,
        machine,
        identities,
        leases,
        witnesses,
        zones,
        floods,
    )
    if sum(kind) - leases - witnesses - zones - floods > 1:
        raise click.UsageError(
            "--quorum-loss, --upgrades, --coordination, --identities, --exceptions and --machine "
            "cannot be combined"
        )
    if floods and (quorum_loss or coordination):
        raise click.UsageError("--floods cannot be combined with --quorum-loss or --coordination")
    if trace or changes:
        if seed is None:
            raise click.UsageError(
                "--trace and the scenario options apply to a single seed; pass --seed"
            )
        if seeds not in (None, 1):
            raise click.UsageError(
                "--trace and the scenario options apply to a single seed; omit --seeds"
            )
        seeds = None
    if seed is not None and seeds is None:
        passed = _run_one(seed, kind, trace, shrink and not trace, changes, as_json)
    else:
        workers = workers or os.cpu_count() or 1
        passed = _run_many(seed or 0, seeds or MIN_SEEDS, kind, shrink, workers, as_json)
    if not passed:
        raise click.exceptions.Exit(1)


def _run_many(
    first: int, seeds: int, kind: _Kind, shrink: bool, workers: int, as_json: bool
) -> bool:

    def replay(seed: int) -> str:
        return replay_command(seed, kind.scenario(seed), quorum_loss=kind.quorum_loss)

    minimums = min_coverage(kind.scenario(first))
    if kind.leases and not kind.quorum_loss:
        minimums = minimums | MIN_LEASE_COVERAGE
    if kind.floods and not kind.machine:  # Its clients shed too rarely for a minimum.
        minimums = minimums | MIN_FLOOD_COVERAGE
    summary, started = Summary(minimums, replay), time.monotonic()
    with progress_bar("simulating", seeds, "seeds") as count:
        for result in run_seeds(kind.run, first, seeds, workers=workers):
            summary.add(result)
            if result.violation:  # print it now, since a long run may be interrupted
                failed = f"seed {result.seed}: {result.violation}\n  replay: {replay(result.seed)}"
                click.echo(failed, err=True)
            count(1)
    summary.seconds = time.monotonic() - started
    report = summary.report()
    lines = list(summary.lines())
    if shrink and summary.failures:
        seed = summary.failures[0].seed
        minimized = _shrink(seed, kind.scenario(seed))
        report |= minimized
        lines += _shrunk_lines(minimized)
    click.echo(json.dumps(report, indent=2) if as_json else "\n".join(lines))
    return summary.passed


def _shrink(seed: int, scenario: Scenario) -> dict[str, dict[str, str]]:
    """Shrink a failing scenario, and return the fields to add to the report."""
    with progress_bar("shrinking", None, "scenarios") as count:
        minimized = shrink(seed, scenario, progress=lambda: count(1))
    if minimized is None:
        return {}
    command = replay_command(seed, minimized.scenario, quorum_loss=scenario.quorum_loss)
    return {"shrunk": {"replay": command, "violation": minimized.result.violation}}


def _shrunk_lines(minimized: dict[str, dict[str, str]]) -> list[str]:
    return [
        f"{name}: {item['violation']}\n  replay: {item['replay']}"
        for name, item in minimized.items()
    ]


def _run_one(
    seed: int, kind: _Kind, trace: bool, shrink: bool, changes: dict[str, Any], as_json: bool
) -> bool:
    scenario = _customize(kind.scenario(seed), changes)
    result = run_seed(seed, scenario, trace=_trace_stream(as_json) if trace else None)
    replay = replay_command(seed, scenario, quorum_loss=kind.quorum_loss)
    minimized = _shrink(seed, scenario) if shrink and result.violation else {}
    if as_json:
        report = {
            "seed": seed,
            "hash": f"{result.hash:08x}",
            "steps": result.steps,
            "counts": dict(result.counts),
            "violation": result.violation,
            "replay": replay,
        }
        click.echo(json.dumps(report | minimized, indent=2))
    else:
        click.echo(f"seed {seed}: hash {result.hash:08x}, {result.steps} steps")
        for name, count in sorted(result.counts.items()):
            click.echo(f"  {name:<30}{count:6}")
        click.echo(result.violation or "no violations")
        if result.violation and not trace:
            click.echo("\n".join([f"  replay: {replay}", *_shrunk_lines(minimized)]))
    return not result.violation


def _trace_stream(as_json: bool) -> TextIO:
    """Return the stream for the trace. With --json, standard output carries only the result."""
    return sys.stderr if as_json else sys.stdout


def _customize(scenario: Scenario, changes: dict[str, Any]) -> Scenario:
    fault_list = changes.pop("faults", None)
    if fault_list is not None:
        known = {**FAULTS, **CLIENT_FAULTS} if scenario.coordination else FAULTS
        if scenario.leases:
            known = {**known, **LEASE_FAULTS}
        if scenario.witnesses and not scenario.coordination:
            known = {**known, **WITNESS_FAULTS}
        if scenario.zones:
            known = {**known, **ZONE_FAULTS}
        if scenario.identities:
            known = {**known, **IDENTITY_FAULTS}
        names = [name.strip() for name in fault_list.split(",") if name.strip()]
        for name in names:
            if name not in known:
                raise click.UsageError(f"unknown fault {name!r}; {did_you_mean(name, known)}")
        faults = {name: scenario.faults.get(name, known[name]) for name in names}
        changes |= {"faults": faults}
    if changes:
        # A customized scenario has no minimum counts unless the user sets them.
        changes = {"min_commands": 0, "min_faults": 0, **changes}
    return replace(scenario, **changes)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit status."""
    try:
        return simulate.main(arguments, prog_name="make simulate", standalone_mode=False) or 0
    except click.ClickException as error:
        error.show()
        return error.exit_code
    except click.Abort, KeyboardInterrupt:
        return 130
