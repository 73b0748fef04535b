"""The releases between which a group is upgraded.

A release is a directory that holds the package. A process imports mosaik from the directory in which it was
started, and finds that release's entry points there if it has its own.
"""

import json
import shutil
import subprocess
import sys
import tarfile
import tomllib
from pathlib import Path
from typing import Any, NamedTuple

from bench.commits import install, wrapper_of
from bench.report import ROOT
from mosaik.groups.bonds.versions import SUPPORTED, VersionRange

#: The commit of the previous release, which the clone must have. While there is none that runs beside
#: this code, the upgrade goes from this code to a copy that speaks one more protocol version.
PREVIOUS: str | None = None
_VERSIONS = "mosaik.groups.bonds.versions"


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
    #: A release after both, which has dropped every protocol version of `old`.
    later: Release


def prepare_releases(directory: Path) -> Releases:
    """Put the releases other than the working tree below a directory."""
    current = Release(ROOT, _backends_of((ROOT / "pyproject.toml").read_bytes()), SUPPORTED)
    newest = SUPPORTED.highest
    if PREVIOUS is None:
        old = current
        new = _copy(current, directory / "next", VersionRange(newest, newest + 1))
    else:
        old = _install(directory, PREVIOUS)
        new = current
    protocols = VersionRange(old.protocols.highest + 1, old.protocols.highest + 2)
    return Releases(old, new, _copy(new, directory / "later", protocols))


def _copy(release: Release, source: Path, protocols: VersionRange) -> Release:
    """Return a release that differs only in its protocol versions."""
    shutil.copytree(release.source / "mosaik", source / "mosaik")
    with (source / f"{_VERSIONS.replace('.', '/')}.py").open("a") as module:
        module.write(f"SUPPORTED = {protocols!r}\n")
    return Release(source, release.backends, protocols)


def _install(directory: Path, commit: str) -> Release:
    source = install(directory, commit)
    script = f"from {_VERSIONS} import SUPPORTED; print([*SUPPORTED])"
    printed = subprocess.check_output([*wrapper_of(source), sys.executable, "-c", script])
    with tarfile.open(directory / "source.tar") as archive:
        pyproject = archive.extractfile("mosaik/pyproject.toml")
        assert pyproject is not None
        return Release(source, _backends_of(pyproject.read()), VersionRange(*json.loads(printed)))


def _backends_of(pyproject: bytes) -> dict[str, str]:
    project = tomllib.loads(pyproject.decode())["project"]
    return dict(project["entry-points"]["mosaik.storage"])
