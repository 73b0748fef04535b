"""Choosing a snapshot store by its URL."""

import sys
from pathlib import Path

import pytest

from mosaik.errors import ConfigError, SnapshotUnavailable, StorageError
from mosaik.storage.snapshots import open_snapshot_store


def test_opening_a_store_creates_nothing(tmp_path: Path) -> None:
    for url in (None, "file", f"file://{tmp_path}/snapshots"):
        assert open_snapshot_store(url, data_dir=tmp_path).url == f"{tmp_path.as_uri()}/snapshots"
    assert not open_snapshot_store("memory://", data_dir=None).durable
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("file", "the node has none"),
        ("file://relative/path", "needs an absolute path"),
        ("file:///path?sync=os", "has no options"),
        ("memory:///path", "has no path"),
        ("s3", "starts with the bucket"),
        ("s3://localhost:9000/bucket", "starts with the bucket"),
        ("s3://bucket/a/../b", "each segment"),
        ("s3://hunter2@bucket", "KEY_ID:SECRET"),
        ("s3://bucket?endpoint=localhost", "https://host:port"),
        ("s3://bucket?endpoint=https://me:hunter2%40host", "https://host:port"),
        ("s3://bucket?secret=hunter2", "has no option 'secret'"),
        ("s3://bucket?region=a/b", "such as eu-west-1"),
        ("s3://me:hunter2@bucket?timeout=0", "between 1ms"),
        ("s3://me:hunter2@bucket?timeout=soon", "not a length of time"),
    ],
)
def test_invalid_url_is_refused_without_quoting_secrets(url: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason) as caught:
        open_snapshot_store(url, data_dir=None)
    assert "hunter2" not in str(caught.value)


def test_unknown_scheme_suggests_the_nearest() -> None:
    with pytest.raises(StorageError, match="'files'; did you mean file"):
        open_snapshot_store("files:///path", data_dir=None)


def test_s3_without_obstore_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "obstore", None)
    with pytest.raises(SnapshotUnavailable, match=r"mosaik-raft\[s3\]"):
        open_snapshot_store("s3://bucket", data_dir=None)


def test_entry_point_adds_a_scheme(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    built_in = "mosaik.storage.snapshots.memory:open_memory_store"
    packages = {
        "one": f"mine = {built_in}\nfile = {built_in}\nbroken = absent:open\ntwice = one:open",
        "two": "twice = two:open",
    }
    for name, points in packages.items():
        info = tmp_path / f"{name}-1.dist-info"
        info.mkdir()
        (info / "METADATA").write_text(f"Name: {name}\nVersion: 1\n")
        (info / "entry_points.txt").write_text(f"[mosaik.snapshots]\n{points}\n")
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path)])
    assert open_snapshot_store("mine", data_dir=None).url == "memory"
    assert open_snapshot_store("file", data_dir=tmp_path).durable
    with pytest.raises(SnapshotUnavailable, match="cannot be loaded from absent:open"):
        open_snapshot_store("broken", data_dir=None)
    with pytest.raises(ConfigError, match="uninstall all but one"):
        open_snapshot_store("twice", data_dir=None)
