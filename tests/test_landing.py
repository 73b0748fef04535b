"""Which tests a change must pass."""

import subprocess
import sys

import pytest

from tests.landing import (
    ALWAYS,
    FORMATS,
    OLD_RELEASES,
    OTHER_TESTS,
    ROLLING_UPGRADE,
    ROOT,
    files_in,
    find_change,
    select,
)
from tests.run import SELECTIONS, SIMULATIONS

LOCK = "tests/coordination/test_lock.py"
SIMULATOR = "tests/simulation/selftest/test_machine.py"
GROUPS = "tests/groups/test_long_queries.py"


def test_paths_that_the_lists_name_exist():
    names = {*ALWAYS, *(name for names in OTHER_TESTS.values() for name in names)}
    assert [name for name in names if not files_in([name])] == []
    assert [path for path in (*SIMULATIONS, ROLLING_UPGRADE) if not (ROOT / path).exists()] == []
    assert [prefix for prefix in FORMATS if not any(ROOT.glob(prefix + "*"))] == []


@pytest.mark.parametrize("path", ["mosaik/coordination/lock.py", LOCK])
def test_change_of_a_package_adds_only_its_tests(path):
    assert LOCK in select([path])
    assert {*select([path])} == files_in([*ALWAYS, "coordination"])


@pytest.mark.parametrize("package", ["consensus", "replica", "state_machine", "machines"])
def test_change_of_replication_adds_groups_and_simulators(package):
    assert {GROUPS, SIMULATOR} <= {*select([f"mosaik/{package}/any.py"])}


@pytest.mark.parametrize("path", ["pyproject.toml", "mosaik/errors.py", "tests/support/members.py"])
def test_file_of_no_package_touches_all(path):
    assert {*select([path])} == {it for it in files_in([""]) if not it.startswith(OLD_RELEASES)}


def test_of_the_old_releases_only_the_rolling_upgrade_runs_and_only_for_a_format():
    def old(changed):
        return [it for it in select(changed) if it.startswith(OLD_RELEASES)]

    assert old(["tests/golden/recorded/fields.txt"]) == old(None) == [ROLLING_UPGRADE]
    assert old(["tests/golden/recorded/names.txt", "mosaik/cli/state.py"]) == []


def test_change_is_what_differs_from_the_base_or_the_upstream(tmp_path, monkeypatch):
    def git(*words, cwd):
        command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.com", *words]
        return subprocess.run(
            command, cwd=cwd, capture_output=True, text=True, check=True
        ).stdout.strip()

    def commit(name, root):
        (root / name).write_text(name)
        git("add", name, cwd=root)
        git("commit", "--no-gpg-sign", "-m", name, cwd=root)
        return git("rev-parse", "HEAD", cwd=root)

    monkeypatch.delenv("MOSAIK_BASE", raising=False)
    origin, clone = tmp_path / "origin", tmp_path / "clone"
    git("init", origin, cwd=tmp_path)
    first, second = commit("first", origin), commit("second", origin)
    git("clone", origin, clone, cwd=tmp_path)
    assert find_change(origin) is find_change(clone) is None
    commit("third", clone)
    (clone / "new").touch()
    assert find_change(clone) == (second, ["third", "new"])
    monkeypatch.setenv("MOSAIK_BASE", first)
    assert find_change(clone) == (first, ["second", "third", "new"])
    monkeypatch.setenv("MOSAIK_BASE", "0" * 40)
    assert find_change(clone) is None


@pytest.mark.slow
def test_each_test_is_fast_or_in_a_landing_or_a_campaign():
    def collect(markers):
        # The selections treat all files alike. This one has tests of each kind.
        sample = "tests/groups/upgrades/crossing/test_crossing.py"
        command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", markers, sample]
        listed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
        return [line for line in listed.stdout.splitlines() if "::" in line]

    parts = [*map(collect, [SELECTIONS["fast"], SELECTIONS["landing"], "campaign"])]
    assert all(parts)
    assert sorted(test for part in parts for test in part) == sorted(collect(SELECTIONS["all"]))
