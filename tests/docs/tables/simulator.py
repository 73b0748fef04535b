"""The tables of the design note on the simulator."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from pathlib import Path

from bench.report import ROOT
from tests.simulation import FAULTS
from tests.simulation.bugs import BUGS, SimulatedBug


def bugs() -> Iterator[str]:
    """Yield the table of planted bugs, with the properties that detect each."""
    yield "| Planted bug | Detected by one of | Within seeds | Changes to the scenario |"
    yield "|---|---|---|---|"
    for bug in BUGS:
        properties = ", ".join(sorted(each.value for each in bug.detected_by))
        summary = (inspect.getdoc(bug.changes[0].plant) or "").partition("\n")[0]
        description = f"**{bug.name}**: {summary}" if summary else f"**{bug.name}**"
        yield f"| {description} | {properties} | {bug.seeds} | {_scenario_changes(bug)} |"


def _scenario_changes(bug: SimulatedBug) -> str:
    """Describe how the bug's runs differ from those of `make simulate`."""
    rates = bug.faults if bug.scenario is None else bug.scenario.faults
    changes = [f"{name} every {mean:g} s" for name, mean in rates.items()]
    if bug.scenario is not None:
        changes.append("a fixed scenario without other faults")
    if bug.clients is not None:
        changes.append(f"{bug.clients} clients")
    if not bug.snapshots:
        changes.append("no snapshots")
    if bug.quorum_loss:
        changes.append(
            f"`--quorum-loss` with {'corrupt tails' if bug.corrupt_tails else 'wiped disks'}"
        )
    if bug.upgrades:
        changes.append("`--upgrades`")
    if bug.coordination:
        changes.append("`--coordination`")
    if bug.machine:
        changes.append("`--machine`")
    if bug.leases:
        changes.append("`--leases`")
    if bug.witnesses:
        changes.append("`--witnesses`")
    if bug.scenario is not None and bug.scenario.floods:
        changes.append("`--floods`")
    if bug.keys:
        changes.append("reused keys")
    if bug.exceptions:
        changes.append("`--exceptions`")
    if len(bug.ignored) > 3:
        changes.append("all other checks disabled")
    else:
        changes += [f"{each.value} disabled" for each in sorted(bug.ignored)]
    return ", ".join(changes) or "none"


def faults() -> Iterator[str]:
    """Yield the table of fault types, with the range from which a seed draws the mean interval."""
    yield "| Fault | Mean interval in virtual seconds |"
    yield "|---|---|"
    for name, mean in FAULTS.items():
        yield f"| {name} | {mean / 2:g} to {mean * 2:g} |"


def tables() -> Iterator[tuple[Path, str, str]]:
    page = ROOT / "design" / "simulator.md"
    yield page, "faults", "\n".join(faults())
    yield page, "bugs", "\n".join(bugs())
