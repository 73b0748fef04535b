"""Progress without a terminal."""

from types import SimpleNamespace

import pytest

from mosaik.cli import output


def test_progress_line_estimates_the_time_left(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(output, "time", SimpleNamespace(monotonic=iter([100, 130]).__next__))
    output.ProgressBar("importing", 4000, "lines", None)(1000)
    assert capsys.readouterr().err == "importing: 1,000 of 4,000 lines, about 0:01:30 left\n"
