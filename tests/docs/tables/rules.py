"""The rules of the conformance kit."""

from collections.abc import Iterator
from pathlib import Path

from bench.report import DOCS
from mosaik.testing.storage.registry import Guarantee
from mosaik.testing.storage.rulebook import rules


def rules_of(guarantee: Guarantee) -> Iterator[str]:
    """Yield the table of a guarantee's conformance rules."""
    yield "| Rule | Requirement |"
    yield "|---|---|"
    for rule in rules(guarantee):
        yield f"| `{rule.id}` | {rule.statement.replace('|', '&#124;')} |"


def tables() -> Iterator[tuple[Path, str, str]]:
    for guarantee in Guarantee:
        yield DOCS / "reference" / "storage-rules.md", guarantee, "\n".join(rules_of(guarantee))
