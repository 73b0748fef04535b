"""The simulator's reference page matches the code."""

from pathlib import Path

import pytest

from tests.simulation import Property
from tests.simulation.bugs import BUGS
from tests.simulation.bugs.__main__ import main

PAGE = Path(__file__).resolve().parents[3] / "design" / "simulator.md"


def test_page_names_every_property() -> None:
    text = " ".join(PAGE.read_text().split())
    assert [each.value for each in Property if each.value not in text] == []


def test_command_on_the_page_lists_every_planted_bug(capsys: pytest.CaptureFixture[str]) -> None:
    assert "`python -m tests.simulation.bugs`" in PAGE.read_text()
    main([], standalone_mode=False)
    paragraphs = capsys.readouterr().out.split("\n\n")
    assert [each.partition("\n")[0] for each in paragraphs] == [bug.name for bug in BUGS]
