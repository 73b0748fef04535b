"""The metrics with their help texts, the problems of the status, and the alert rules."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, cast

import yaml

from bench.report import DOCS
from mosaik.monitoring.metrics import MetricsCollector
from mosaik.protocol.reports.background import BACKGROUND_PROBLEMS
from mosaik.services.status.problems.catalog import CATALOG, MEANINGS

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
#: What the table shows for the fields of a remedy whose names say too little.
FIELDS: Final = {
    "last_resort": "see `mosaik recover`, or for a group in memory, stop all nodes and start them again",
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


def problems() -> Iterator[str]:
    """Yield the table of all problems, with the remedies of the critical ones."""
    assert MEANINGS.keys() <= CATALOG.keys()
    yield "| Code | Severity | Fails `--wait` | Meaning |"
    yield "|---|---|---|---|"
    for code, (severity, message, remedy) in CATALOG.items():
        fails = "no" if code in BACKGROUND_PROBLEMS else "yes"
        text = MEANINGS.get(code, message)
        if procedure := re.search(r'"[^"]+" in the runbook', remedy):
            text += f" See {procedure[0]}."
        elif severity == "critical" and not re.search(r'See "[^"]+" in the runbook', text):
            text += f" {remedy}"
        yield f"| `{code}` | {severity} | {fails} | {_to_markdown(text)} |"


def _to_markdown(text: str) -> str:
    """Show the fields of a text in capitals, its settings as code, and the runbook's sections as links."""
    text = re.sub(r"{(\w+).*?}", lambda it: FIELDS.get(it[1], it[1].upper()), text)
    text = re.sub(r"\[\w+\]( (url|hold|\w+_\w+))?", r"`\g<0>`", text)
    return re.sub(
        r'"([^"]+)" in the runbook',
        lambda it: f"[{it[1]}](../how-to/runbook.md#{it[1].lower().replace(' ', '-')})",
        text,
    )


def alerts() -> Iterator[str]:
    """Yield the table of the alert rules."""
    (group,) = yaml.safe_load((DOCS.parent / "deploy/prometheus/alerts.yml").read_text())["groups"]
    yield "| Alert | Severity | Condition | Fires after |"
    yield "|---|---|---|---|"
    for rule in group["rules"]:
        if codes := re.search(r'code=~?"(.+?)"', rule["expr"]):
            condition = ", ".join(f"`{code}`" for code in codes[1].split("|"))
        else:
            summary = rule["annotations"]["summary"].replace("$labels.instance", "$labels.node")
            text = re.sub(r"{{ \$labels\.(\w+) }}", r"a \1", summary)
            condition = f"{text[0].upper()}{text[1:]}."
        severity, duration = rule["labels"]["severity"], rule.get("for", "0s")
        yield f"| `{rule['alert']}` | {severity} | {condition} | {duration} |"


def tables() -> Iterator[tuple[Path, str, str]]:
    page = DOCS / "reference" / "metrics.md"
    for table in METRIC_TABLES:
        yield page, table, "\n".join(metrics(table))
    yield page, "problems", "\n".join(problems())
    yield page, "alerts", "\n".join(alerts())
