"""A long run goes on where it stopped, on the same code only, and does not forget a failure."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests import soak


class Rounds:
    """A part of three rounds that notes which were done.

    Attributes:
        failing: the round that fails.
        done: the rounds that were done.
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
def _alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(soak, "STATE", tmp_path / "soak")
    monkeypatch.setattr(soak, "code", "{} of one tree".format)


def test_all_rounds_are_done_once(capsys: pytest.CaptureFixture[str]) -> None:
    rounds = Rounds()
    assert rounds.run() == 0
    assert rounds.run() == 0, "there is nothing left to do"
    assert rounds.done == [0, 1, 2]
    assert "rounds 0 to 2 of 3" in capsys.readouterr().out


def test_a_clone_begins_with_the_first_round_that_is_left() -> None:
    rounds = Rounds()
    assert rounds.run(first=1) == 0
    assert rounds.run() == 0, "those before it are not wanted the next time either"
    assert rounds.done == [1, 2]
    assert rounds.run(first=0) == 0
    assert rounds.done == [1, 2, 0, 1, 2], "unless they are asked for"


def test_a_failure_is_not_forgotten_on_the_same_code(monkeypatch: pytest.MonkeyPatch) -> None:
    failing, later = Rounds(failing=1), Rounds()
    assert failing.run() == 1
    assert later.run() == 1
    assert (failing.done, later.done) == ([0], [])
    monkeypatch.setattr(soak, "code", "{} of another tree".format)
    assert later.run() == 0
    assert later.done == [0, 1, 2]


@pytest.mark.slow
def test_only_what_a_part_uses_makes_it_begin_anew(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.copytree(soak.ROOT / "mosaik", tmp_path / "mosaik")
    monkeypatch.setattr(soak, "ROOT", tmp_path)
    before = code("mosaik"), code("mosaik.cli.simulate")
    _change(tmp_path / "mosaik/cli/log/backup.py")
    tool = code("mosaik"), code("mosaik.cli.simulate")
    assert tool[0] != before[0]
    assert tool[1] == before[1]
    _change(tmp_path / "mosaik/consensus/state/quorum.py")
    assert code("mosaik.cli.simulate") != before[1]


def _change(path: Path) -> None:
    path.write_text(path.read_text() + "# changed\n")
