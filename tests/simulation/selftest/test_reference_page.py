"""The simulator's reference page matches the code."""

from __future__ import annotations

from pathlib import Path

from tests.simulation import Property

PAGE = Path(__file__).resolve().parents[3] / "design" / "simulator.md"


def test_page_names_every_property() -> None:
    text = " ".join(PAGE.read_text().split())
    assert [each.value for each in Property if each.value not in text] == []
