"""A path counts as missing only if the system says so."""

import errno
import os
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from unittest import mock

import pytest

from mosaik._system.fs import exists, is_dir, is_file, matching


def failing(call: str, code: int) -> AbstractContextManager[object]:
    return mock.patch.object(os, call, side_effect=OSError(code, "unreachable"))


def test_probes_tell_a_file_a_directory_and_nothing_apart(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    names = ("file", ".", "absent", "file/below", "with\0null")
    found = [[probe(tmp_path / name) for probe in (exists, is_file, is_dir)] for name in names]
    assert found == [[True, True, False], [True, False, True], *[[False] * 3] * 3]


@pytest.mark.parametrize("code", [errno.EIO, errno.EACCES, errno.ESTALE], ids=errno.errorcode.get)
@pytest.mark.parametrize("probe", [exists, is_file, is_dir])
def test_probe_of_an_unreachable_path_raises(
    probe: Callable[[Path], bool], code: int, tmp_path: Path
) -> None:
    with failing("stat", code), pytest.raises(OSError, match="unreachable"):
        probe(tmp_path)


@pytest.mark.parametrize("pattern", ["*.log", "1.log", "*/*.log", "*", "absent"])
def test_matching_finds_what_glob_finds(pattern: str, tmp_path: Path) -> None:
    (tmp_path / "below").mkdir()
    for name in ("1.log", ".hidden.log", "1.sst", "below/2.log"):
        (tmp_path / name).touch()
    assert sorted(matching(tmp_path, pattern)) == sorted(tmp_path.glob(pattern))
    assert matching(tmp_path / "absent", pattern) == matching(tmp_path / "1.log", pattern) == []


def test_matching_in_a_directory_that_the_disk_fails_to_list_raises(tmp_path: Path) -> None:
    with failing("listdir", errno.EIO), pytest.raises(OSError, match="unreachable"):
        matching(tmp_path, "*.log")
