"""The engines beside other programs, and inside an application that touches their files."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.storage import open_storage
from tests.platforms import needs_linux
from tests.storage.support import PEER, entries, identity

#: The file, length and offset of the lock by which each engine concludes that it is alone.
LOCKS = {
    "sqlite": ("sqlite.db", 510, 0x40000002),
    "lmdb": ("lmdb/lock.mdb", 1, 0),
    "rocksdb": ("rocksdb/LOCK", 0, 0),
}


def can_lock(backend: str, directory: Path) -> bool:
    name, length, start = LOCKS[backend]
    mode = "LOCK_SH" if backend == "sqlite" else "LOCK_EX"
    code = f"from fcntl import *; lockf(open({name!r}, 'r+'), {mode} | LOCK_NB, {length}, {start})"
    command = [sys.executable, "-S", "-c", code]
    return not subprocess.run(command, cwd=directory, capture_output=True, check=False).returncode


@pytest.mark.slow_variants
@pytest.mark.parametrize("opens", [1, 2])
@needs_linux("locks on an open file description")
def test_engine_lock_outlasts_copy_by_own_process(
    durable_backend: str, tmp_path: Path, opens: int
) -> None:
    data = tmp_path / "data"
    for _ in range(opens - 1):
        open_storage(durable_backend, peer=PEER, data_dir=data).close()
    with open_storage(durable_backend, peer=PEER, data_dir=data) as store:
        shutil.copytree(data, tmp_path / "copy")
        store.log(identity()).append(entries(1))
        assert not can_lock(durable_backend, data)
    assert can_lock(durable_backend, data)
