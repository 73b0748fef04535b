"""The design note on consensus names code and tests for each entry, and they exist."""

import pkgutil
import re

from tests.consensus.rules import RULES
from tests.docs.pages import ROOT

TEXT = (ROOT / "design/consensus.md").read_text()


def named(label: str, column: int) -> list[str]:
    """Return the names in the list items with this label, and in this column of the tables."""
    cells = [row.split("|")[column] for row in re.findall(r"^\|.*", TEXT, re.MULTILINE)]
    items = re.findall(rf"^- {label}: (.*)", TEXT, re.MULTILINE)
    return re.findall(r"`([^`]+)`", " ".join([*cells, *items]))


def test_every_named_function_exists() -> None:
    functions = named("Code", 2)
    assert functions
    for name in functions:
        assert callable(pkgutil.resolve_name(f"mosaik.consensus.{name}")), name


def test_every_named_rule_or_test_exists() -> None:
    rules, names = {rule.scenario.__name__ for rule in RULES}, named("Rules", 3)
    assert names
    for name in set(names) - rules:
        path, _, test = name.partition("::")
        assert test, f"there is no rule {name}"
        assert f"def {test}(" in (ROOT / path).read_text(), name


def test_every_entry_has_a_reason_code_and_rules() -> None:
    entries = TEXT.split("\n### ")[1:]
    assert entries
    for entry in entries:
        assert all(part in entry for part in ("Why it is safe", "- Code: ", "- Rules: ")), entry
