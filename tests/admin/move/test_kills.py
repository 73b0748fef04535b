"""A move that ends at any step loses nothing, with the new configuration or the old one."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from bench.report import ROOT
from mosaik.errors import StorageUnavailable
from mosaik.storage import open_existing
from mosaik.storage.data_dir.manifest import Manifest
from tests.admin.move.nodes import JOURNAL, printed_source, start
from tests.platforms import needs_posix
from tests.storage.stores import require


@pytest.mark.campaign
@needs_posix("fork")
@pytest.mark.parametrize(
    ("old", "new", "fault"),
    [
        pytest.param("sqlite", "lmdb", "kill", id="sqlite-lmdb"),
        pytest.param("lmdb", "sqlite", "full", id="full-disk"),
        pytest.param("rocksdb", JOURNAL, "kill", id="rocksdb-plugin"),
        pytest.param(JOURNAL, "rocksdb", "kill", id="plugin-rocksdb"),
    ],
)
def test_move_that_ends_at_any_step_loses_nothing(
    old: str, new: str, fault: str, tmp_path: Path
) -> None:
    require("lmdb")
    require("rocksdb")
    start(tmp_path / "node", old)
    command = [sys.executable, "-m", "tests.admin.move.child", str(tmp_path / "node")]
    subprocess.run([*command, old, new, fault], cwd=ROOT, check=True, timeout=600)
    *interrupted, finished = sorted(tmp_path.glob("node-*"))
    phases: set[str | None] = set()
    for node in (*interrupted, finished):
        record = Manifest(node).move()
        phase = record.phase if record else None
        phases.add(phase)
        reverted = Path(shutil.copytree(node, f"{node}-reverted"))
        assert start(node, new, old) == [2, 2], node

        is_committed = phase in ("switched", "deleting") or node is finished
        way_back = printed_source(reverted, old) if is_committed else None
        assert start(reverted, old, way_back, groups=1) == [2], node
        assert start(reverted, new, old) == [3, 2], node

        for each in (node, reverted):
            assert Manifest(each).move() is None
            with pytest.raises(StorageUnavailable, match=r"no store|not a store"):
                open_existing(old, data_dir=each)
            shutil.rmtree(each)
    assert phases == {None, "copying", "switched", "deleting"}
