"""`make mutate` reports exactly the changes that no check notices, and leaves the tree as it is."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.landing import ROOT
from tests.mutation.__main__ import select
from tests.mutation.harmless import recorded_reasons
from tests.mutation.mutations import mutations_of, sample
from tests.platforms import needs_linux

LIBRARY = """
def countdown(start, log):
    numbers = []
    log.append("began")
    while start:
        numbers.append(start)
        start -= 1
    if log and start:
        return None
    return numbers
"""
CHECKS = """
import runpy
from toy.library import countdown

def test_countdown():
    assert countdown(2, []) == [2, 1]

def test_that_plants_a_bug():
    runpy.run_path("tests/planting.py")
    assert countdown(1, log := []) and log
"""
PROGRAM = """
import json, pathlib
from tests.mutation.mutations import mutations_of
from tests.mutation.runner import run

path, results = pathlib.Path("toy/library.py"), {}
mutations = [*mutations_of(path, conditions=False), *mutations_of(path, conditions=True)]
run(mutations, ["checks.py"], lambda it, failure: results.update({it.name.split(": ")[1]: failure}))
print(json.dumps(results))
"""


def files_in(tree: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in tree.rglob("*") if path.is_file()}


def run_on_toy(tree: Path, checks: str) -> subprocess.CompletedProcess[str]:
    sources = {"toy/library.py": LIBRARY, "checks.py": checks, "tests/planting.py": "planted = 1"}
    for name, text in sources.items():
        (tree / name).parent.mkdir(exist_ok=True)
        (tree / name).write_text(text)
    before = files_in(tree)
    command, env = [sys.executable, "-c", PROGRAM], {**os.environ, "PYTHONPATH": str(ROOT)}
    result = subprocess.run(command, cwd=tree, env=env, capture_output=True, text=True, check=False)
    assert files_in(tree) == before
    return result


@pytest.mark.slow
@needs_linux("fork and a limit on memory")
def test_run_tells_noticed_endless_and_surviving_changes_apart(tmp_path: Path) -> None:
    result = run_on_toy(tmp_path, CHECKS)
    assert result.returncode == 0, result.stdout + result.stderr
    failures = json.loads(result.stdout.splitlines()[-1])
    assert failures.pop("start -= 1"), "the loop is endless"
    assert failures == {
        "numbers.append(start)": "checks.py::test_countdown",
        "log.append('began')": None,  # Only the test that plants a bug would notice.
        "return None": None,  # No test reaches it.
        "log and start -> True": "checks.py::test_countdown",
        "log and start -> False": None,
        "log -> True": None,
        "start -> True": "checks.py::test_countdown",
    }


@needs_linux("fork and a limit on memory")
@pytest.mark.slow
def test_run_refuses_checks_that_fail_on_the_correct_code(tmp_path: Path) -> None:
    result = run_on_toy(tmp_path, CHECKS.replace("[2, 1]", "[]"))
    assert result.returncode
    assert "test_countdown fails without any mutation" in result.stderr


def test_sample_stays_the_same_when_code_moves(tmp_path: Path) -> None:
    def drawn(source: str, seed: int) -> list[str]:
        (path := tmp_path / "library.py").write_text(source)
        return [it.name for it in sample(mutations_of(path, conditions=False), 3, seed)]

    assert drawn(LIBRARY, 0) == drawn("import os\n" + LIBRARY, 0)
    assert len({tuple(drawn(LIBRARY, seed)) for seed in range(10)}) > 1


@pytest.mark.slow
def test_every_recorded_reason_names_a_change_of_the_core() -> None:
    names = {
        mutation.name
        for path in (ROOT / "mosaik/consensus").rglob("*.py")
        for conditions in (False, True)
        for mutation in mutations_of(path, conditions=conditions)
    }
    assert [name for name, why in recorded_reasons().items() if name not in names or not why] == []


def test_select_accepts_each_spelling_of_a_path_in_the_core(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(ROOT)
    starts = ("", "mosaik/consensus/", "./mosaik/consensus/", f"{ROOT}/mosaik/consensus/")
    for start in starts:
        found = select(f"{start}raft/readiness.py", conditions=False)
        assert {it.path for it in found} == {Path("mosaik/consensus/raft/readiness.py")}
    for wrong in ("readiness.py", "mosaik/replica", ".."):
        with pytest.raises(SystemExit, match="is not in mosaik"):
            select(wrong, conditions=False)
