"""The storage benchmark runs with the registered backends."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from bench import storage
from mosaik.storage import list_backends
from tests.platforms import needs_linux


def test_benchmark_has_a_row_for_each_local_backend_and_none_for_wrappers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(storage, "SIZES", {1: 2})
    rows = [line.split("|")[1].strip() for line in storage.run(runs=1).splitlines()[2:]]
    assert rows[0] == storage.BASELINE
    assert set(rows[1:]) == {
        each.scheme for each in list_backends() if not (each.wraps or each.remote or each.delegates)
    }


@needs_linux("fdatasync")
def test_the_bare_file_syncs_each_batch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    done: list[str] = []
    write, sync = os.write, os.fdatasync

    def write_(descriptor: int, blob: bytes) -> int:
        done.append("write")
        return write(descriptor, blob)

    def sync_(descriptor: int) -> None:
        sync(descriptor)
        done.append("sync")

    monkeypatch.setattr(os, "write", write_)
    monkeypatch.setattr(os, "fdatasync", sync_)
    file = storage.BareFile(tmp_path / "file")
    file.append(b"abc")
    file.append(b"def")
    file.close()
    assert done == ["write", "sync"] * 2
    assert (tmp_path / "file").read_bytes() == b"abcdef"
