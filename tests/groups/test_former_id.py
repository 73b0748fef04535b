"""A store whose log is keyed by the former group id opens with its data.

``former_id/`` holds a SQLite store that commit c5c3b5e wrote by running ``add(directory, 5)`` and
``add(directory, 2)`` below. It cannot be made again with this version.
"""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from mosaik import ConsensusConfig, GroupKey, GroupTerminated, Network
from mosaik.errors import CorruptEntry, StorageMismatch
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey
from mosaik.storage import LogIdentity, open_storage

SECRET = SecretKey.from_bytes(bytes(range(32)))
PARAMETERS: dict[str, Any] = {"heartbeat_interval": 0.05, "bootstrap_delay": 0.05}
FORMER: dict[str, Any] = {"max_voters": 3, "dead_voter_timeout": 20, "on_state_loss": "reset"}


async def add(directory: Path, amount: int, settings: dict[str, Any] = FORMER) -> int:
    async with Network("former", data_dir=directory, identity=SECRET) as network:
        stage = network.groups().with_key(GroupKey.from_secret("former"))
        stage = stage.with_consensus_config(ConsensusConfig(**PARAMETERS, **settings))
        async with stage.with_state_machine(Counter()).with_log_storage("sqlite").join() as group:
            await group.when().online()
            return (await group.execute(Counter.Increment(amount))).result


def logs(directory: Path) -> list[LogIdentity]:
    with closing(open_storage("sqlite", peer=SECRET.peer, data_dir=directory)) as store:
        return store.logs()


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    for path in Path(__file__).with_name("former_id").iterdir():
        shutil.copyfile(path, tmp_path / path.name)
    return tmp_path


@pytest.mark.parametrize("settings", [FORMER, {}], ids=["same settings", "default settings"])
async def test_log_under_former_id_is_moved_with_its_data(
    directory: Path, settings: dict[str, Any]
) -> None:
    (before,) = logs(directory)
    assert before.components["max_voters"] == "3"
    assert await add(directory, 1, settings) == 8
    (after,) = logs(directory)
    assert after.group != before.group
    assert await add(directory, 1, settings) == 9


async def test_log_under_former_id_with_other_parameter_is_refused(directory: Path) -> None:
    before = logs(directory)
    with pytest.raises(GroupTerminated, match="query_timeout was") as ended:
        await add(directory, 1, {"query_timeout": 7})
    assert isinstance(ended.value.__cause__, StorageMismatch)
    assert logs(directory) == before


async def test_corrupt_log_under_former_id_is_refused_and_left_in_place(directory: Path) -> None:
    before = logs(directory)
    with closing(sqlite3.connect(directory / "sqlite.db")) as database, database:
        database.execute("DELETE FROM mosaik_rows")
    with pytest.raises(GroupTerminated, match="cannot be moved to its new group id") as ended:
        await add(directory, 1)
    assert isinstance(ended.value.__cause__, CorruptEntry)
    assert logs(directory) == before
