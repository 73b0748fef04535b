"""Write the generated tables into their pages. `make docs` runs this.

A metric's description is its help text. A setting's description is its entry under `Attributes:` in the
docstring of its section's class. `test_tables.py` fails if a page is stale.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, cast

import msgspec

from bench.report import DOCS, write
from mosaik import ConsensusConfig, SnapshotPolicy
from mosaik.config import Config, NamedGroupSection
from mosaik.monitoring.metrics import MetricsCollector
from mosaik.testing.storage.registry import Guarantee
from mosaik.testing.storage.rulebook import rules
from tests.simulation import FAULTS
from tests.simulation.bugs import BUGS, SimulatedBug

#: A metric is listed in the first table whose pattern matches its name after `mosaik_`.
METRIC_TABLES: Final = {
    "resources": "memory_|disk_",
    "streams": "stream_",
    "members": "member_",
    "backup": "backup_",
    "tasks": "task_|group_tasks",
    "calls": "group_commands|call_",
    "limits": "limit_|group_.*idempotency",
    "groups": "group_",
    "node": "",
}
#: The sections whose descriptions and defaults are those of another class.
CONFIGURED: Final[dict[str, type]] = {"snapshots": SnapshotPolicy, "consensus": ConsensusConfig}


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


def rules_of(guarantee: Guarantee) -> Iterator[str]:
    """Yield the table of a guarantee's conformance rules."""
    yield "| Rule | Requirement |"
    yield "|---|---|"
    for rule in rules(guarantee):
        yield f"| `{rule.id}` | {rule.statement.replace('|', '&#124;')} |"


def metrics(table: str) -> Iterator[str]:
    """Yield one of `METRIC_TABLES`."""
    yield "| Metric | Type | Labels | Meaning |"
    yield "|---|---|---|---|"
    for family in MetricsCollector(cast("Any", None)).describe():  # This needs no node.
        homes = (
            it for it, start in METRIC_TABLES.items() if re.match(f"mosaik_({start})", family.name)
        )
        if next(homes) == table:
            name = family.name + ("_total" if family.type == "counter" else "")
            labels = ", ".join(f"`{each}`" for each in vars(family)["_labelnames"])
            yield f"| `{name}` | {family.type} | {labels} | {family.documentation} |"


def settings(section: str, struct: type[msgspec.Struct]) -> Iterator[str]:
    """Yield the table of a section of the configuration file."""
    source = CONFIGURED.get(section, struct)
    descriptions, defaults = _attributes(source), source()
    yield "| Setting | Default | Meaning |"
    yield "|---|---|---|"
    for name in struct.__struct_fields__:
        yield f"| `{name}` | {_default(getattr(defaults, name))} | {descriptions[name]} |"


def _attributes(documented: type) -> dict[str, str]:
    """Return the entries under `Attributes:` in a class's docstring, each as one line of Markdown."""
    block = (inspect.getdoc(documented) or "").partition("Attributes:\n")[2].partition("\n\n")[0]
    entries = re.findall(r"(\w+): (.*)", re.sub(r"\n {8}", " ", block).replace("``", "`"))
    return {name: re.sub(r" Default: \S+( \w+)?\.$", "", text) for name, text in entries}


def _default(value: object) -> str:
    """Write a default as it would stand in the file, or nothing if the setting is unset."""
    if value is None or value in ((), {}):
        return ""
    if isinstance(value, bool | str):
        return f"`{str(value).lower()}`"
    if isinstance(value, int) and value and value % 2**20 == 0:
        return f"{value} ({value >> 20} MiB)"
    if isinstance(value, int | float):
        return str(value).removesuffix(".0")
    return f"`{type(value).__name__.lower()}`"  # `leadership`


def tables() -> Iterator[tuple[Path, str, str]]:
    """Yield the page, the name and the text of each generated table."""
    simulator, reference = DOCS.parent / "design" / "simulator.md", DOCS / "reference"
    yield simulator, "faults", "\n".join(faults())
    yield simulator, "bugs", "\n".join(bugs())
    for guarantee in Guarantee:
        yield reference / "storage-rules.md", guarantee, "\n".join(rules_of(guarantee))
    for table in METRIC_TABLES:
        yield reference / "metrics.md", table, "\n".join(metrics(table))
    for field in msgspec.structs.fields(Config):
        struct = NamedGroupSection if field.name == "groups" else field.type
        yield reference / "configuration.md", field.name, "\n".join(settings(field.name, struct))


def main() -> None:
    for page, name, text in tables():
        write(page, name, text)


if __name__ == "__main__":
    main()
