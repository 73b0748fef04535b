"""Planted bugs whose consequences random simulation rarely reaches.

A golden transcript leads to the critical state. Here it runs with the bug planted and with the
earliest check disabled, and must then violate a Raft guarantee.
"""

from collections.abc import Callable
from pathlib import Path

import pytest

from mosaik.consensus.faults import rollback
from mosaik.consensus.raft import read_index
from mosaik.consensus.state.core import Core
from tests.consensus.editing import edits
from tests.consensus.mutants import changes_before_commit_in_term, counts_old_terms
from tests.consensus.transcript import Transcript, commands_of, render
from tests.simulation.core import Property, Violation

TRANSCRIPTS = Path(__file__).with_name("transcripts")


def play(name: str, ignored: frozenset[Property]) -> Property | None:
    """Run a transcript and return the first violated property, or None."""
    transcript = Transcript(ignored)
    try:
        for command in commands_of((TRANSCRIPTS / f"{name}.txt").read_text()):
            transcript.execute(command)
    except Violation as violation:
        return violation.property
    return None


def ignores_acked_positions(patch: pytest.MonkeyPatch) -> None:
    def is_below_acked(*_: object) -> bool:
        return False

    patch.setattr(rollback, "is_below_acked", is_below_acked)


def trusts_suspect_tail(patch: pytest.MonkeyPatch) -> None:
    def is_store_intact(core: Core) -> bool:
        return not core.quarantined

    patch.setattr(Core, "is_store_intact", property(is_store_intact))


CASES: list[tuple[str, Callable[[pytest.MonkeyPatch], None], Property, Property]] = [
    (
        "11_figure_8",
        counts_old_terms,
        Property.COMMIT_RULE,
        Property.LEADER_COMPLETENESS,
    ),
    (
        "12_config_change_in_new_term",
        changes_before_commit_in_term,
        Property.ONE_CHANGE,
        Property.LEADER_COMPLETENESS,
    ),
    (
        "13_rolled_back_voter",
        ignores_acked_positions,
        Property.LIVENESS,
        Property.LEADER_COMPLETENESS,
    ),
    (
        "15_suspect_voter",
        trusts_suspect_tail,
        Property.LIVENESS,
        Property.LEADER_COMPLETENESS,
    ),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "plant", "early", "guarantee"), CASES, ids=[case[0] for case in CASES]
)
def test_planted_bug_violates_guarantee_in_transcript(
    name: str, plant: Callable[[pytest.MonkeyPatch], None], early: Property, guarantee: Property
) -> None:
    assert play(name, frozenset()) is None
    with pytest.MonkeyPatch.context() as patch:
        plant(patch)
        assert play(name, frozenset({early})) is guarantee


def test_read_that_ignores_the_term_of_its_request_changes_transcript(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    recorded = (TRANSCRIPTS / "18_late_read_request.txt").read_text()
    assert render(recorded) == recorded
    edits(read_index._is_confirmed_by_request, "term == core.term", "True").plant(monkeypatch)
    assert render(recorded) != recorded
