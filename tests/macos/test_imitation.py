"""The quick part of ``make test-macos``."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.platforms import needs_linux

PROGRAM = """
import asyncio, contextlib, os, resource
from mosaik import Client, ConsensusConfig, GroupKey, Network
from mosaik.machines import Counter
from mosaik.storage.registry import open_existing

with contextlib.suppress(FileNotFoundError):
    print(os.listdir("/proc"))
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))  # as in a terminal on a Mac
del os.fsync  # It would not reach the medium.

async def count(name, backend):
    key, alone = GroupKey.generate(), ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.05)
    async with Network("app", data_dir=name) as network:
        builder = network.groups().with_key(key).with_consensus_config(alone)
        async with builder.with_state_machine(Counter()).with_log_storage(backend).join() as group:
            await group.when().online()
            async with Client("app", bootstrap=network.addresses, key=key, machine=Counter()) as client:
                return (await client.execute(Counter.Increment(1))).result

for name in ("sqlite", "lmdb", "rocksdb", "journal"):
    backend = "python://?class=journal:Journal" if name == "journal" else name
    result = asyncio.run(count(name, backend))
    with contextlib.closing(open_existing(backend, data_dir=os.path.abspath(name))) as store:
        print(name, result, *sorted(each for each in store.describe().capabilities if "safe" in each))
"""


@needs_linux("the imitation of macOS")
def test_stores_on_macos_serve_a_client_and_declare_only_what_holds(tmp_path: Path) -> None:
    pytest.importorskip("rocksdict")
    shutil.copy(Path(__file__).parents[2] / "examples/journal.py", tmp_path)
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).with_name("startup"))}
    command = [sys.executable, "-c", PROGRAM]
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
    assert output.splitlines() == [
        "sqlite 1 kill-safe power-safe",
        "lmdb 1 kill-safe power-safe",
        "rocksdb 1 kill-safe",
        "journal 1 kill-safe",
    ]
