"""A file is synced when it is complete, and its directory when the file has its name."""

import os
from pathlib import Path

import pytest

from mosaik._system.syncs import copy_synced, rename_synced, write_synced
from tests.platforms import needs_posix

pytestmark = [needs_posix("fsync of a directory"), pytest.mark.usefixtures("plain_fsync")]

Syncs = list[tuple[Path, dict[str, bytes]]]


@pytest.fixture
def syncs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Syncs:
    """Record the path of each sync, and the content of all files at that moment."""
    seen: Syncs = []

    def fsync(descriptor: int) -> None:
        files = list(tmp_path.iterdir())
        opened = os.fstat(descriptor)
        (path,) = (each for each in (tmp_path, *files) if os.path.samestat(each.stat(), opened))
        seen.append((path, {each.name: each.read_bytes() for each in files}))

    monkeypatch.setattr(os, "fsync", fsync)
    return seen


def test_replacement_syncs_content_then_renames_then_syncs_directory(
    tmp_path: Path, syncs: Syncs
) -> None:
    draft, path = tmp_path / "draft", tmp_path / "file"
    path.write_bytes(b"old")
    draft.write_bytes(b"left by a crash")
    with write_synced(draft) as file:
        file.write(b"new")
    rename_synced(draft, path)
    assert syncs == [(draft, {"file": b"old", "draft": b"new"}), (tmp_path, {"file": b"new"})]


def test_copy_is_synced_when_it_is_complete(tmp_path: Path, syncs: Syncs) -> None:
    (tmp_path / "file").write_bytes(b"content")
    copy_synced(tmp_path / "file", tmp_path / "copy")
    assert syncs == [(tmp_path / "copy", {"file": b"content", "copy": b"content"})]
