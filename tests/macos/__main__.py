"""Run a command in the imitation: ``python -m tests.macos make demo``."""

import os
import resource
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

#: The default limit in a terminal on a Mac.
OPEN_FILES: Final = 256
#: Programs of Linux and GNU that a Mac does not have.
MISSING: Final = frozenset(
    {"chrt", "fallocate", "findmnt", "flock", "ionice", "ip", "iptables", "losetup", "lsblk", "nft"}
    | {"nproc", "nsenter", "prlimit", "runuser", "setpriv", "setsid", "sha256sum", "shuf", "ss"}
    | {"strace", "systemctl", "systemd-analyze", "tac", "taskset", "tc", "timeout", "unshare"}
)


def without_missing(directory: Path, substitute: Path) -> Path:
    """Return a directory of programs, or a substitute with links to all but the `MISSING` ones."""
    if not any((directory / name).exists() for name in MISSING):
        return directory
    substitute.mkdir()
    for program in directory.absolute().iterdir():
        if program.name not in MISSING:
            (substitute / program.name).symlink_to(program)
    return substitute


def main() -> int:
    if sys.platform != "linux":
        sys.exit("the imitation of macOS needs Linux; on a Mac, run `make demo test`")
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, hard))
    with TemporaryDirectory() as scratch:
        path = [
            str(without_missing(Path(directory), Path(scratch, str(number))))
            for number, directory in enumerate(os.get_exec_path())
        ]
        changed = {
            "PATH": os.pathsep.join(path),
            "PYTHONPATH": str(Path(__file__).with_name("startup")),
            "MOSAIK_REQUIRE": "",
        }
        return subprocess.call(sys.argv[1:], env=os.environ | changed)


if __name__ == "__main__":
    sys.exit(main())
