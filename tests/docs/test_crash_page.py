"""The cluster tests of the guides pass, and fail for a faulty store or machine."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.storage import list_backends
from tests.docs.crash_bugs import BUGS
from tests.docs.pages import DOCS, ROOT, files, python_blocks

PAGE = DOCS / "how-to" / "test-crash-recovery.md"
#: These continue the files of `PAGE`, or add some to its directory.
SEQUELS = [DOCS / "how-to" / "search-for-bugs.md"]
OPENING_TEST = "test_crashes.py"


@pytest.fixture(autouse=True)
def sqlite() -> None:
    require("sqlite")


def require(backend: str) -> None:
    row = next(each for each in list_backends() if each.scheme == backend)
    if not row.importable:
        pytest.skip(row.problem)


def run(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *arguments]
    command.append(f"--basetemp={directory / 'runs'}")
    return subprocess.run(
        command,
        cwd=directory,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )


def write(directory: Path) -> Path:
    for name, text in files(PAGE, *SEQUELS).items():
        (directory / name).write_text(text)
    return directory / "check_dice.py"


@pytest.mark.campaign
def test_every_test_of_the_page_passes(tmp_path: Path) -> None:
    write(tmp_path)
    done = run(tmp_path, "--ignore", OPENING_TEST)
    assert done.returncode == 0, done.stdout
    assert "5 passed" in done.stdout


def test_page_opens_with_a_test_of_at_most_20_lines() -> None:
    name, text = next(iter(files(PAGE).items()))
    assert name == OPENING_TEST
    assert len(text.splitlines()) <= 20


@pytest.mark.campaign
@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb"])
def test_opening_test_passes(backend: str, tmp_path: Path, pytestconfig: pytest.Config) -> None:
    require(backend)
    write(tmp_path)
    seed = pytestconfig.getoption("mosaik_seed") or 0
    selection = [f"{OPENING_TEST}::test_no_payment_is_lost[{backend}]"]
    if backend == "rocksdb":  # The page's marker lacks it, because Python 3.15 has no build of it.
        selection = [OPENING_TEST, "--mosaik-storage", backend]
    done = run(tmp_path, *selection, f"--mosaik-seed={seed}")
    assert done.returncode == 0, done.stdout
    assert "1 passed" in done.stdout


@pytest.mark.campaign
@pytest.mark.parametrize("name", BUGS)
def test_opening_test_catches_a_planted_bug(
    name: str, tmp_path: Path, pytestconfig: pytest.Config
) -> None:
    write(tmp_path)
    BUGS[name].plant(tmp_path)
    seed = pytestconfig.getoption("mosaik_seed") or 0
    storage = "--mosaik-storage=python://?class=journal:Journal"
    done = run(tmp_path, OPENING_TEST, storage, f"--mosaik-seed={seed}")
    (tmp_path / "report.txt").write_text(done.stdout)
    assert done.returncode == 1, done.stdout
    for clue in BUGS[name].clues:
        assert re.search(clue, done.stdout, re.MULTILINE), done.stdout


@pytest.mark.slow
def test_cluster_test_of_the_upgrade_page_passes(tmp_path: Path) -> None:
    page = DOCS / "how-to" / "upgrade-an-application.md"
    (tmp_path / "stock.py").write_text(python_blocks(page)[0])
    shown = files(page)
    (tmp_path / "test_upgrade.py").write_text(shown["test_upgrade.py"])
    done = run(tmp_path)
    assert "1 passed" in done.stdout, done.stdout


@pytest.mark.slow
def test_nondeterministic_machine_is_reported_with_the_differing_states(tmp_path: Path) -> None:
    done = run(tmp_path, write(tmp_path).name)
    assert done.returncode == 1, done.stdout
    assert "the replicas differ in total" in done.stdout
    shown = set(re.findall(r"node-\d: total = (\d+)$", done.stdout, re.MULTILINE))
    assert len(shown) > 1, "the states are shown, and differ"


@pytest.mark.slow
def test_failed_assertion_gets_a_note_with_the_differing_states(tmp_path: Path) -> None:
    check = write(tmp_path)
    comparison = "await assert_replicas_agree(cluster)"
    check.write_text(check.read_text().replace(comparison, "assert await leader.query(None) == -1"))
    done = run(tmp_path, check.name)
    assert done.returncode == 1, done.stdout
    assert re.search(r"^E +assert \d+ == -1$", done.stdout, re.MULTILINE)
    assert re.search(
        r"^E +after entry \d+, the replicas differ in total$", done.stdout, re.MULTILINE
    )
