"""Golden transcripts: each script is run, and its output is compared with the recorded one."""

from pathlib import Path

import pytest

from tests.consensus.transcript import render

TRANSCRIPTS = sorted(Path(__file__).with_name("transcripts").glob("*.txt"))


@pytest.mark.parametrize("path", TRANSCRIPTS, ids=lambda path: path.stem)
def test_transcript_matches_recorded_output(path: Path, pytestconfig: pytest.Config) -> None:
    recorded = path.read_text()
    actual = render(recorded)
    if pytestconfig.getoption("--rewrite-transcripts"):
        path.write_text(actual)
        return
    assert actual == recorded, "review the difference, then rewrite with --rewrite-transcripts"


def test_transcripts_are_present() -> None:
    assert len(TRANSCRIPTS) >= 10
