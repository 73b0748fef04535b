"""The releases between which a group is upgraded.

A release is a directory that holds the package. A process imports mosaik from the directory in which it was
started, and finds that release's entry points there if it has its own.
"""

import os
import shutil
import subprocess
import tomllib
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

from bench.commits import install
from bench.report import ROOT
from mosaik.protocol.versions import SUPPORTED, VersionRange

#: The commit of the previous release, 0.17.0, which the clone must have.
PREVIOUS: Final = "0016320882400bc56126a1a7898257fcb3c4029f"
#: The versions of the bond protocol that it speaks.
_PREVIOUS_PROTOCOLS: Final = VersionRange(lowest=8, highest=9)
#: The commit of each release, for the tests of what it has stored.
COMMITS: Final = {
    "0.13": "3ef6f40c1fe322a28f8fe121a067c33bf17eead6",
    "0.14": "6832ee29719c75ecb234cd7775e1b04dc7742a85",
    "0.15": "7215efddea3195e8f48ecd0b97e3284ff61a87e9",
    "0.16": "d97b9514d223aae97d0c677649beaea8c5234595",
    "0.17": "0016320882400bc56126a1a7898257fcb3c4029f",
}


class Release(NamedTuple):
    source: Path
    #: The entry points of its storage backends.
    backends: dict[str, str]
    #: The versions of the bond protocol that it speaks.
    protocols: VersionRange

    def assert_runs_in(self, process: Any) -> None:
        """Compare it with the result of `describe_process`."""
        sources, backends = process
        assert sources == [str(self.source)], f"expected {self.source}, found {sources}"
        assert backends.items() >= self.backends.items(), f"{self.source} has {backends}"


class Releases(NamedTuple):
    old: Release
    new: Release
    #: A copy of `new` that speaks one more protocol version.
    next: Release
    #: A copy that has dropped every protocol version of `old` and `new`.
    later: Release


def git(*arguments: str) -> str:
    """Return the output of a command of git in this clone, which another user may own."""
    command = ["git", "-c", f"safe.directory={ROOT}", "-C", str(ROOT), *arguments]
    return subprocess.check_output(command, encoding="utf-8")


def require_previous() -> None:
    """Skip the test without the previous release, or fail it if ``MOSAIK_REQUIRE`` lists ``git-history``."""
    try:
        git("cat-file", "-e", PREVIOUS)
    except OSError, subprocess.CalledProcessError:
        reason = (
            f"this needs git and the commit {PREVIOUS:.8}; run `git fetch --unshallow` in a clone"
        )
        assert "git-history" not in os.environ.get("MOSAIK_REQUIRE", "").split(","), reason
        pytest.skip(reason)


def prepare_releases(directory: Path) -> Releases:
    """Put the releases other than the working tree below a directory."""
    source = install(directory, PREVIOUS)
    old = Release(
        source, _backends_of(git("show", f"{PREVIOUS}:pyproject.toml")), _PREVIOUS_PROTOCOLS
    )
    new = Release(ROOT, _backends_of((ROOT / "pyproject.toml").read_text()), SUPPORTED)
    newest = SUPPORTED.highest
    return Releases(
        old,
        new,
        _copy(new, directory / "next", VersionRange(newest, newest + 1)),
        _copy(new, directory / "later", VersionRange(newest + 1, newest + 2)),
    )


def _copy(release: Release, source: Path, protocols: VersionRange) -> Release:
    """Return a release that differs only in its protocol versions."""
    shutil.copytree(release.source / "mosaik", source / "mosaik")
    with (source / f"{VersionRange.__module__.replace('.', '/')}.py").open("a") as module:
        module.write(f"SUPPORTED = {protocols!r}\n")
    return Release(source, release.backends, protocols)


def _backends_of(pyproject: str) -> dict[str, str]:
    project = tomllib.loads(pyproject)["project"]
    return dict(project["entry-points"]["mosaik.storage"])
