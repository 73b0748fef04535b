"""The reference page of the conformance rules matches the rules."""

from __future__ import annotations

from pathlib import Path

from mosaik.testing.storage import Guarantee, rules
from tests.docs.rules_page import page

PAGE = Path(__file__).resolve().parent.parent.parent / "docs" / "reference" / "storage-rules.md"


def test_page_equals_the_generated_text() -> None:
    remedy = "run python -m tests.docs.rules_page > docs/reference/storage-rules.md"
    assert PAGE.read_text() == page(), remedy


def test_page_lists_each_rule_under_its_guarantee() -> None:
    sections = PAGE.read_text().split("\n## ")[1:]
    for mark, section in zip(Guarantee, sections, strict=True):
        assert section.lower().startswith(mark)
        for each in rules(mark):
            assert f"| `{each.id}` | {each.statement} |" in section
