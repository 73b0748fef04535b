"""Prepares the member program of each system, and the files that the members read."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import trustme

import mosaik
from bench.commits import wrapper_of
from bench.processes import NotRun
from bench.report import ROOT

__all__ = ["System", "build_hashicorp", "on_mosaik", "write_shared_files"]

_GOPATH: Final = Path("/usr/share/gocode")
_PACKAGES: Final = (
    "golang-github-hashicorp-raft-dev",
    "golang-github-hashicorp-raft-boltdb-dev",
    "golang-go",
)


class System(NamedTuple):
    """A library under test. ``command`` starts a member, given a directory, a position and addresses."""

    name: str
    command: tuple[str, ...]


def on_mosaik(storage: str) -> System:
    """Return the mosaik of this tree, with its log in this backend."""
    command = (*wrapper_of(ROOT), sys.executable, "-m", "bench.core.member", storage)
    return System(f"mosaik {mosaik.__version__}, {storage}", command)


def build_hashicorp(directory: Path) -> System:
    """Compile ``member.go`` into a directory, against Debian's packages and without a download.

    Raises:
        NotRun: Go or one of the packages is not installed.
    """
    if not (shutil.which("go") and (_GOPATH / "src/github.com/hashicorp/raft-boltdb").is_dir()):
        raise NotRun(f"install Debian's packages with `apt-get install {' '.join(_PACKAGES)}`")
    program, source = str(directory / "member"), Path(__file__).with_name("member.go")
    settings = {"GO111MODULE": "off", "GOPATH": str(_GOPATH), "GOCACHE": str(directory / "cache")}
    subprocess.run(["go", "build", "-o", program, source], env=os.environ | settings, check=True)
    query = ["dpkg-query", "--show", "--showformat=${source:Upstream-Version}", _PACKAGES[0]]
    version = subprocess.run(query, check=True, capture_output=True, text=True).stdout
    return System(f"hashicorp/raft {version}, BoltDB", (program,))


def write_shared_files(directory: Path) -> None:
    """Write the random content of the commands, and the credentials of both systems."""
    (directory / "filler").write_bytes(Random(0).randbytes(4 * 2**20))
    mosaik.GroupKey.generate().write_file(directory / "group.key")
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(directory / "authority.pem"))
    member = authority.issue_cert("127.0.0.1")
    member.private_key_and_cert_chain_pem.write_to_path(str(directory / "member.pem"))
