"""The Markdown table of report cards."""

from pathlib import Path

import pytest

from bench.report import write
from mosaik.testing.storage import Guarantee, ReportCard, RuleOutcome, RuleResult
from tests.cards import table


def card(claims: set[Guarantee], **outcomes: RuleOutcome) -> ReportCard:
    """Return a card with one rule per guarantee, which passes unless an outcome is given for it."""
    results = [
        RuleResult(
            f"{guarantee.name}-01",
            "…",
            guarantee,
            outcomes.get(guarantee.name, RuleOutcome.PASSED),
            "why\nmore",
        )
        for guarantee in Guarantee
    ]
    return ReportCard("some://{dir}", "some 1", frozenset(claims), results)


ALL = {guarantee for guarantee in Guarantee if guarantee.capability}


def rows(one: ReportCard | str) -> list[str]:
    return table({"some": one}).splitlines()[2:]


def test_passing_card_is_one_row_without_notes() -> None:
    assert rows(card(ALL)) == [
        "| `some`, some 1 | verified | verified | verified | verified | verified | verified | 6 of 6 |"
    ]


def test_failed_guarantee_is_bold_and_has_note() -> None:
    row, empty, note = rows(card(ALL, KILL_SAFE=RuleOutcome.FAILED))
    assert (
        row
        == "| `some`, some 1 | verified | **failed** | verified | verified | verified | verified | 5 of 6 |"
    )
    assert (empty, note) == ("", "- `some`, KILL_SAFE-01, failed: why")


def test_missing_claim_is_bold() -> None:
    claims = ALL - {Guarantee.POWER_SAFE}
    assert "| **claim missing** |" in rows(card(claims))[0]


def test_unclaimed_guarantee_has_no_note() -> None:
    outcomes = {guarantee.name: RuleOutcome.FAILED for guarantee in ALL}
    (row,) = rows(card(set(), **outcomes))
    assert row.count("not claimed") == len(ALL)


def test_inapplicable_rule_is_not_counted() -> None:
    (row,) = rows(card(ALL, KILL_SAFE=RuleOutcome.NOT_APPLICABLE))
    assert row.endswith("| 5 of 5 |")


def test_unverified_rule_and_skipped_backend_show_reason() -> None:
    row, _, note = rows(card(ALL, POWER_SAFE=RuleOutcome.NOT_VERIFIED))
    assert "| not verified |" in row
    assert note == "- `some`, POWER_SAFE-01, not verified: why"
    assert "not run | no server |" in rows("no server")[0]


def test_write_replaces_marked_section_or_names_missing_marker(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("a\n<!-- x: begin -->old<!-- x: end -->\nb\n")
    write(page, "x", "new")
    assert page.read_text() == "a\n<!-- x: begin -->\n\nnew\n\n<!-- x: end -->\nb\n"
    with pytest.raises(SystemExit, match="y: begin"):
        write(page, "y", "new")
