"""Acknowledged commands survive power cuts of a real file system. `make test-deploy` runs this file.

A single member writes to a file system on a loop device. At a random moment the test kills it, and shuts the
file system down without a flush of its journal, as xfstests does. That discards everything that was only in
the page cache. The next member mounts the image again, and must find every acknowledged row unchanged.

Each member mounts the image in a mount namespace of its own. After the kill, only the test's descriptor keeps
the file system mounted. So the kernel releases the mount and the loop device however the test ends.

The loop device has no volatile cache, and tears no write. The conformance kit simulates those faults.
"""

import json
import os
import random
import struct
import subprocess
import sys
from collections.abc import Generator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from mosaik import GroupKey
from tests.deploy.hosts import require_program
from tests.docs.pages import ROOT
from tests.platforms import needs_linux

pytestmark = [needs_linux("loop devices"), pytest.mark.root]

CUTS: Final = 5
#: The module that each backend needs.
DRIVERS: Final = {"sqlite": "sqlite3", "lmdb": "lmdb", "rocksdb": "rocksdict"}
#: Without `commit`, ext4 would commit its journal every five seconds, which could hide a missing sync.
MOUNT_OPTIONS: Final = {"ext4": "loop,commit=600", "xfs": "loop"}
#: XFS needs 300 MiB. The image is sparse.
IMAGE_BYTES: Final = 512 << 20

#: The request and the flag that ext4 and XFS share, from the kernel's headers.
FS_IOC_SHUTDOWN: Final = 0x8004587D
NO_LOG_FLUSH: Final = 2

#: Snapshots are frequent and the row cache is small, so that cuts also meet compaction and eviction.
CONFIGURATION: Final = """
[network]
name = "power-cuts"
data_dir = "disk/var/lib/node"
listen = "127.0.0.1:0"

[storage]
url = "{backend}"
rows = "{rows}"
row_memory = 1048576

[group]
key_file = "group.key"

[consensus]
bootstrap_expect = 1

[snapshots]
entries = 150
"""


class RowsLost(AssertionError):
    """A member lacks an acknowledged row, or has another value for it."""


class Computer:
    """A disk image, and the checksums of the rows that must be on it."""

    def __init__(self, directory: Path, file_system: str) -> None:
        self.expected: dict[str, int] = {}
        self._directory = directory
        self._mount = f"mount -o {MOUNT_OPTIONS[file_system]} image disk"
        (directory / "disk").mkdir()
        with (directory / "image").open("wb") as image:
            image.truncate(IMAGE_BYTES)
        subprocess.run([f"mkfs.{file_system}", "-q", "image"], cwd=directory, check=True)
        probe = ["unshare", "--mount", "sh", "-c", f"{self._mount} && umount disk"]
        mounted = subprocess.run(probe, cwd=directory, capture_output=True, text=True)
        if mounted.returncode:
            pytest.skip(f"cannot mount {file_system} on a loop device: {mounted.stderr.strip()}")
        GroupKey.generate().write_file(directory / "group.key")

    def configure(self, backend: str, rows: str = "memory") -> None:
        pytest.importorskip(DRIVERS[backend])
        text = CONFIGURATION.format(backend=backend, rows=rows)
        (self._directory / "mosaik.toml").write_text(text)

    def run_until_cut(self, writes: int, *arguments: str) -> None:
        """Start a member, check its rows, and cut the power once it has acknowledged `writes` more.

        Raises:
            RowsLost: The previous cut has lost or changed a row.
        """
        import fcntl

        program = [sys.executable, "-m", "tests.deploy.real.writing_member", *arguments]
        with ExitStack() as stack:
            member = stack.enter_context(
                subprocess.Popen(
                    [
                        "unshare",
                        "--mount",
                        "sh",
                        "-c",
                        f'{self._mount} && exec "$@"',
                        "-",
                        *program,
                    ],
                    cwd=self._directory,
                    env={**os.environ, "PYTHONPATH": str(ROOT)},
                    stdout=subprocess.PIPE,
                )
            )
            stack.callback(member.kill)
            assert member.stdout
            first_line = member.stdout.readline()
            assert first_line, "the member did not start; see its standard error"
            self._check(json.loads(first_line))

            disk = os.open(f"/proc/{member.pid}/cwd/disk", os.O_RDONLY)
            stack.callback(os.close, disk)
            is_image = os.fstat(disk).st_dev != self._directory.stat().st_dev
            assert is_image, "refusing to shut down the file system of the test itself"

            for _ in range(writes):
                self.expected |= json.loads(member.stdout.readline())
            member.kill()
            member.wait()
            fcntl.ioctl(disk, FS_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
            for line in member.stdout:
                self.expected |= json.loads(line)

    def _check(self, found: dict[str, int]) -> None:
        lost = self.expected.items() - found.items()
        if lost:
            raise RowsLost(f"{len(lost)} of {len(self.expected)} rows are lost or changed")
        self.expected = found  # A row that a query has returned must stay too.

    def cut_repeatedly(self, *arguments: str) -> None:
        # The first cut comes while the directories are new. The last run only checks the cut before it.
        for writes in (1, *random.choices(range(1, 300), k=CUTS - 1), 0):
            self.run_until_cut(writes, *arguments)


@pytest.fixture(params=MOUNT_OPTIONS)
def computer(request: pytest.FixtureRequest, tmp_path: Path) -> Generator[Computer]:
    if os.geteuid() != 0:
        pytest.skip("mounting a loop device needs root")
    require_program("unshare")
    require_program(f"mkfs.{request.param}")
    yield Computer(tmp_path, request.param)
    (tmp_path / "image").unlink()


@pytest.mark.parametrize(
    ("backend", "rows"), [*((backend, "memory") for backend in DRIVERS), ("sqlite", "file")]
)
def test_power_cuts_lose_no_acknowledged_row(computer: Computer, backend: str, rows: str) -> None:
    computer.configure(backend, rows)
    computer.cut_repeatedly()
    print(f"{CUTS} cuts, {len(computer.expected)} rows, none lost")


@pytest.mark.parametrize("backend", DRIVERS)
def test_power_cuts_catch_a_store_that_does_not_sync(computer: Computer, backend: str) -> None:
    computer.configure(backend)
    with pytest.raises(RowsLost) as caught:
        computer.cut_repeatedly(backend)
    print(caught.value)
