"""Which file systems are known not to last."""

import os
from pathlib import Path

import pytest

from mosaik._system import mounts
from tests.platforms import needs_linux

pytestmark = needs_linux("the table of mounts")


@pytest.mark.parametrize(
    ("kind", "expected"),
    [("tmpfs", "tmpfs"), ("overlay", "a container's own layer"), ("ext4", ""), (None, "")],
)
def test_directory_is_judged_by_the_mount_of_its_device(
    kind: str | None, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    table, device = tmp_path / "mountinfo", tmp_path.stat().st_dev
    if kind is not None:
        table.write_text(
            "20 1 4095:1 / / rw - overlay overlay rw\n"
            f"21 20 {os.major(device)}:{os.minor(device)} / /a\\040b rw shared:1 - {kind} x rw\n"
        )
    monkeypatch.setattr(mounts, "_MOUNTS", table)
    monkeypatch.delenv(mounts.ASSUME_DISK_VARIABLE)
    assert mounts.ephemeral_file_system(tmp_path) == expected
    monkeypatch.setenv(mounts.ASSUME_DISK_VARIABLE, "1")
    assert mounts.ephemeral_file_system(tmp_path) == ""
