"""The previous release starts on a store that this one has moved, and refuses a stale copy."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.storage.data_dir.store_check import StoreCheck
from tests.admin.move.nodes import start
from tests.planting import skips
from tests.storage.durability.restarts import KEY, OTHER_KEY, quick
from tests.storage.stores import require

_PROGRAM = """
import asyncio, json, sys, mosaik
from mosaik.machines import Counter

node, times, *keys = sys.argv[1:]
config = mosaik.ConsensusConfig(**json.loads(times))

async def add(storage, key, config):
    async with mosaik.Network("test", data_dir=node) as network:
        builder = network.groups().with_key(mosaik.GroupKey.from_file(key)).with_consensus_config(config)
        async with builder.with_state_machine(Counter()).with_log_storage(storage).join() as group:
            await group.when().online()
            return (await group.execute(Counter.Increment(1))).result

print(mosaik.__file__)
try:
    asyncio.run(add("lmdb", keys[0], config))
except mosaik.GroupTerminated as error:
    assert isinstance(error.__cause__, mosaik.errors.UnexpectedStore), error
    print(error.__cause__.found)
config = mosaik.ConsensusConfig(**json.loads(times), allow_unserved_logs=True)
for key in keys:
    print(asyncio.run(add("sqlite", key, config)))
"""


@pytest.mark.slow
def test_previous_release_accepts_only_the_moved_store(
    previous: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("lmdb")
    node = tmp_path / "node"
    start(node, "lmdb")
    shutil.copytree(node / "lmdb", tmp_path / "stale")
    skips(StoreCheck.refresh).plant(monkeypatch)  # As if the node crashed.
    assert start(node, "sqlite", "lmdb", groups=1) == [2]
    (tmp_path / "stale").rename(node / "lmdb")

    KEY.write_file(key := str(tmp_path / "one.key"))
    OTHER_KEY.write_file(other_key := str(tmp_path / "other.key"))
    times = json.dumps({name: getattr(quick(), name) for name in quick().components})
    command = [sys.executable, "-c", _PROGRAM, str(node), times, key, other_key]
    output = subprocess.check_output(command, cwd=previous, text=True, timeout=300)
    module, found, *counts = output.splitlines()
    assert Path(module).is_relative_to(previous)
    assert "older copy" in found
    assert counts == ["3", "2"]
    assert start(node, "sqlite", "lmdb") == [4, 3]
