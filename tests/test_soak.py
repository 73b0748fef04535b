"""A soak campaign resumes on unchanged code and remembers failures."""

import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests import soak


class Rounds:
    """A part with three rounds that records which of them ran.

    Attributes:
        failing: The round that fails.
        done: The rounds that passed.
    """

    def __init__(self, failing: int | None = None) -> None:
        self.failing = failing
        self.done: list[int] = []

    def __call__(self, number: int) -> Mapping[str, int]:
        if number == self.failing:
            raise subprocess.CalledProcessError(1, ["a", "round"])
        self.done.append(number)
        return {"seeds": 100}

    def run(self, first: int | None = None) -> int:
        return soak.soak("part", soak.SoakPart("three rounds", 3, self), first)


code = soak.code


@pytest.fixture(autouse=True)
def _isolated_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(soak, "STATE", tmp_path / "soak")
    monkeypatch.setattr(soak, "code", "{} of one tree".format)


def test_soak_runs_each_round_once(capsys: pytest.CaptureFixture[str]) -> None:
    rounds = Rounds()
    assert rounds.run() == 0
    assert rounds.run() == 0, "no round is left"
    assert rounds.done == [0, 1, 2]
    assert "rounds 0 to 2 of 3" in capsys.readouterr().out


def test_soak_starts_at_given_round() -> None:
    rounds = Rounds()
    assert rounds.run(first=1) == 0
    assert rounds.run() == 0, "the skipped rounds stay skipped"
    assert rounds.done == [1, 2]
    assert rounds.run(first=0) == 0
    assert rounds.done == [1, 2, 0, 1, 2], "an explicit start runs them"


def test_soak_remembers_failure_until_code_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    failing, later = Rounds(failing=1), Rounds()
    assert failing.run() == 1
    assert later.run() == 1
    assert (failing.done, later.done) == ([0], [])
    monkeypatch.setattr(soak, "code", "{} of another tree".format)
    assert later.run() == 0
    assert later.done == [0, 1, 2]


@pytest.mark.slow
def test_checksum_covers_only_modules_that_part_uses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.copytree(soak.ROOT / "mosaik", tmp_path / "mosaik")
    monkeypatch.setattr(soak, "ROOT", tmp_path)
    before = code("mosaik"), code("mosaik.network")
    _change(tmp_path / "mosaik/cli/log/transfer.py")
    tool = code("mosaik"), code("mosaik.network")
    assert tool[0] != before[0]
    assert tool[1] == before[1]
    _change(tmp_path / "mosaik/consensus/state/quorum.py")
    assert code("mosaik.network") != before[1]


def _change(path: Path) -> None:
    path.write_text(path.read_text() + "# changed\n")
