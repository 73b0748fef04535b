"""The previous release starts on a store that this one has moved, and refuses a stale copy."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from bench.commits import install
from mosaik.storage.data_dir.store_check import StoreCheck
from tests.admin.move.nodes import start
from tests.golden.previous_release.releases import PREVIOUS, require_previous
from tests.planting import skips
from tests.storage.durability import restarts
from tests.storage.stores import require

_PROGRAM = """
import runpy, sys, mosaik
helpers, node = runpy.run_path(sys.argv[1]), sys.argv[2]
print(mosaik.__file__)
print(helpers["refusal"](node, "lmdb").found)
for key in ("KEY", "OTHER_KEY"):
    print(helpers["add"](node, "sqlite", key=helpers[key], allow_unserved_logs=True))
"""


@pytest.mark.slow
def test_previous_release_accepts_only_the_moved_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_previous()
    require("lmdb")
    node, release = tmp_path / "node", install(tmp_path, PREVIOUS)
    start(node, "lmdb")
    shutil.copytree(node / "lmdb", tmp_path / "stale")
    skips(StoreCheck.refresh).plant(monkeypatch)  # As if the node crashed.
    assert start(node, "sqlite", "lmdb", groups=1) == [2]
    (tmp_path / "stale").rename(node / "lmdb")

    command = [sys.executable, "-c", _PROGRAM, restarts.__file__, str(node)]
    output = subprocess.check_output(command, cwd=release, text=True, timeout=300)
    module, found, *counts = output.splitlines()
    assert Path(module).is_relative_to(release)
    assert "older copy" in found
    assert counts == ["3", "2"]
    assert start(node, "sqlite", "lmdb") == [4, 3]
