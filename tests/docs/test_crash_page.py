"""The cluster tests of the guides pass, and fail for a nondeterministic machine."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.storage import list_backends
from tests.docs.pages import DOCS, ROOT, files, python_blocks

PAGE = DOCS / "how-to" / "test-crash-recovery.md"

#: The page's edit that makes the machine nondeterministic.
ORIGINAL = "        return left\n\n    @query"
BROKEN = """        if random.random() < 0.5:
            self.accounts["bonus"] = self.accounts.get("bonus", 0) + 1
        return left

    @query"""


@pytest.fixture(autouse=True)
def sqlite() -> None:
    row = next(each for each in list_backends() if each.scheme == "sqlite")
    if not row.importable:
        pytest.skip(row.problem)


def run(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *arguments]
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
    for name, text in files(PAGE).items():
        (directory / name).write_text(text)
    return directory / "bank.py"


@pytest.mark.slow
def test_every_test_of_the_page_passes(tmp_path: Path) -> None:
    write(tmp_path)
    done = run(tmp_path)
    assert done.returncode == 0, done.stdout
    assert "5 passed" in done.stdout


@pytest.mark.slow
def test_cluster_test_of_the_upgrade_page_passes(tmp_path: Path) -> None:
    page = DOCS / "how-to" / "upgrade-an-application.md"
    (tmp_path / "stock.py").write_text(python_blocks(page)[0])
    (tmp_path / "test_upgrade.py").write_text(files(page)["test_upgrade.py"])
    done = run(tmp_path)
    assert "1 passed" in done.stdout, done.stdout


@pytest.mark.slow
def test_nondeterministic_machine_is_reported_with_the_differing_states(tmp_path: Path) -> None:
    bank = write(tmp_path)
    text = bank.read_text()
    assert ORIGINAL in text
    assert BROKEN.partition("\n\n")[0] in PAGE.read_text()
    bank.write_text("import random\n\n" + text.replace(ORIGINAL, BROKEN))
    done = run(tmp_path, "-k", "balances_are_never_stale")
    assert done.returncode == 1, done.stdout
    assert "the replicas differ in accounts" in done.stdout
    shown = set(re.findall(r"node-\d: accounts = (\{.*\})$", done.stdout, re.MULTILINE))
    assert len(shown) > 1, "the states are shown, and differ"


@pytest.mark.slow
def test_failed_assertion_gets_a_note_with_the_differing_states(tmp_path: Path) -> None:
    """The page's own assertion fails first: it comes before the comparison."""
    bank = write(tmp_path)
    text, paid = bank.read_text(), "+ amount\n"
    assert text.count(paid) == 1
    chance = "+ amount + random.randrange(1, 10**6)\n"
    bank.write_text("import random\n\n" + text.replace(paid, chance))
    done = run(tmp_path, "-k", "survive_a_killed_leader")
    assert done.returncode == 1, done.stdout
    assert re.search(r"^E +assert \d+ == 70$", done.stdout, re.MULTILINE)
    assert re.search(
        r"^E +after entry \d+, the replicas differ in accounts$", done.stdout, re.MULTILINE
    )
