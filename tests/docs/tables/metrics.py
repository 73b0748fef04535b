"""The metrics, each described by its help text."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, cast

from bench.report import DOCS
from mosaik.monitoring.metrics import MetricsCollector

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


def tables() -> Iterator[tuple[Path, str, str]]:
    for table in METRIC_TABLES:
        yield DOCS / "reference" / "metrics.md", table, "\n".join(metrics(table))
