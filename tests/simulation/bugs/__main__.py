"""List the planted bugs, and what detects each: `python -m tests.simulation.bugs`."""

import inspect
from collections.abc import Iterator

import click

from tests.simulation.bugs import BUGS, SimulatedBug


def _describe(bug: SimulatedBug) -> Iterator[str]:
    yield bug.name
    if summary := (inspect.getdoc(bug.changes[0].plant) or "").partition("\n")[0]:
        yield f"  {summary}"
    yield f"  detected by one of: {', '.join(sorted(each.value for each in bug.detected_by))}"
    yield f"  within seeds: {bug.seeds}"
    yield f"  changes to the scenario: {_scenario_changes(bug)}"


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


@click.command()
def main() -> None:
    """List the simulator's planted bugs, with the properties that detect each."""
    click.echo("\n\n".join("\n".join(_describe(bug)) for bug in BUGS))


if __name__ == "__main__":
    main()
