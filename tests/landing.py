"""Select the files whose slow tests a change must pass before it lands.

A change passes `ALWAYS`, and the tests of each package that it touches. It passes the tests of old releases
only as `ROLLING_UPGRADE`, if it touches `FORMATS`. A file that belongs to no package, such as
``pyproject.toml``, touches them all. The runner leaves out the tests that are marked ``campaign``.
"""

import os
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent

#: Consensus, the stores' crash tests, and the conventions that any file can break.
ALWAYS: Final = (
    "consensus",
    "campaigns/workloads/test_kills.py",
    "replica/snapshots/test_kills.py",
    "storage/backends/sql/test_server.py",
    "storage/durability/test_crash.py",
    "testing/storage/test_conformance.py",
    "test_exports.py",
    "test_tidy.py",
)

_REPLICATION: Final = ("groups", "simulation", "cost")

#: The tests of a package, or of another folder of the project, that are not in the folder of its name.
OTHER_TESTS: Final = {
    "admin": ("cli/log", "cli/recover"),
    "bench": ("test_bench.py",),
    "client": ("services/server",),
    "consensus": _REPLICATION,
    "design": ("docs",),
    "examples": ("docs", "demo", "storage/backends/test_example_plugin.py"),
    "groups": ("campaigns", "processes", "simulation/selftest"),
    "machines": (*_REPLICATION, "cli/schema", "processes/tasks", "campaigns/workloads/tasks"),
    "migrations": ("storage/backends/sql", "storage/backends/sql_tables"),
    "network": ("test_network.py",),
    "protocol": ("client", "services/server"),
    "replica": (*_REPLICATION, "campaigns", "processes"),
    "services": ("client", "monitoring"),
    "state_machine": _REPLICATION,
    "storage": ("testing/storage",),
}

OLD_RELEASES: Final = "tests/golden/previous_release/"
ROLLING_UPGRADE: Final = OLD_RELEASES + "test_rolling_upgrade.py"
#: A format or a protocol cannot change without the files that record it.
FORMATS: Final = (
    "migrations/",
    "mosaik/encoding/",
    "mosaik/migrations/",
    "mosaik/protocol/",
    "mosaik/storage/framework/format/",
    "tests/golden/recorded/fields.txt",
    "tests/golden/recorded/frames.txt",
    "tests/golden/recorded/messages.txt",
    "tests/golden/recorded/release-",
    OLD_RELEASES,
)


def files_in(names: Iterable[str]) -> set[str]:
    """Return the test files that are, or are below, these paths within ``tests``."""
    paths = [ROOT / "tests" / name for name in names]
    found = (file for path in paths for file in (path, *path.glob("**/test_*.py")))
    return {
        file.relative_to(ROOT).as_posix()
        for file in found
        if file.match("test_*.py") and file.exists()
    }


def files_of(package: str) -> set[str]:
    """Return the test files of a package. An unknown package has none."""
    return files_in([package, *OTHER_TESTS.get(package, ())])


def _touched_by(path: str) -> set[str]:
    top, _, rest = path.partition("/")
    name = rest.partition("/")[0]
    if top == "mosaik":
        found = files_of(name.removesuffix(".py"))
    elif top == "tests":
        found = files_in(["" if name == "support" else name])
    else:
        found = files_of("docs" if top.endswith(".md") else top)
    return found or files_in([""])


def select(changed: Iterable[str] | None) -> list[str]:
    """Return the test files for a change of these files. None stands for a change of everything."""
    paths = ["pyproject.toml", *FORMATS] if changed is None else [*changed]
    touched = files_in(ALWAYS).union(*map(_touched_by, paths))
    files = {file for file in touched if not file.startswith(OLD_RELEASES)}
    if any(path.startswith(FORMATS) for path in paths):
        files.add(ROLLING_UPGRADE)
    return sorted(files)


def find_change(root: Path = ROOT) -> tuple[str, list[str]] | None:
    """Return the commit that the working tree is compared with, and the files that differ from it.

    That commit is where the history has left ``MOSAIK_BASE``, or else the branch's upstream. The result is
    None if there is no such commit, or if nothing differs, as in a clean clone.
    """

    def git(*words: str) -> list[str]:
        done = subprocess.run(["git", *words], cwd=root, capture_output=True, text=True, check=True)
        return done.stdout.splitlines()

    try:
        (base,) = git("merge-base", "HEAD", os.environ.get("MOSAIK_BASE") or "@{upstream}")
        changed = git("diff", "--name-only", "--no-renames", base)
        changed += git("ls-files", "--others", "--exclude-standard")
    except OSError, subprocess.CalledProcessError:
        return None
    return (base, changed) if changed else None
