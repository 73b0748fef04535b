"""The simulator's reference page matches the code."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.simulation import Property
from tests.simulation.selftest import docs_tables

PAGE = Path(__file__).resolve().parents[3] / "docs" / "reference" / "simulator.md"


@pytest.mark.parametrize("table", [docs_tables.bugs, docs_tables.faults])
def test_page_contains_generated_table(table: Callable[[], Iterator[str]]) -> None:
    remedy = (
        "run python -m tests.simulation.selftest.docs_tables and paste its tables into the page"
    )
    assert "\n".join(table()) in PAGE.read_text(), remedy


def test_page_names_every_property() -> None:
    text = " ".join(PAGE.read_text().split())
    assert [each.value for each in Property if each.value not in text] == []
