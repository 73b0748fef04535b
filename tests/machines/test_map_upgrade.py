"""A `Map` log that an earlier version stored under its JSON schema's signature keeps opening."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik import ConsensusConfig, Consistency, Digest, GroupKey, GroupTerminated, Network
from mosaik.admin.rebind import rebind
from mosaik.machines import Map
from mosaik.storage import open_storage

KEY = GroupKey.from_secret("upgrade")
FAST = ConsensusConfig(heartbeat_interval=0.1, election_timeout=0.4, bootstrap_delay=0.05)
#: The signature that the first version computed for `Map(str, int)`, and the settings in its group
#: id.
FIRST_RELEASE = {
    "machine": "ae9b9db9ff159bf701857282a6f1372a948f6410aa3a89de1755e4b93b270acd",
    "bootstrap_expect": "1",
    "max_voters": "5",
    "dead_voter_timeout": "60.0",
    "on_lost_history": "block",
}


async def insert(
    directory: Path, key: str, value: type[Any] = int, config: ConsensusConfig = FAST
) -> dict[str, Any]:
    async with Network("upgrade", data_dir=directory) as network:
        stage = network.groups().with_key(KEY).with_state_machine(Map(str, value))
        async with stage.with_log_storage("sqlite").with_consensus_config(config).join() as group:
            await group.when().online()
            await group.execute(Map.Insert(key, 1))
            items: dict[str, Any] = await group.query(Map.Items(), Consistency.STRONG)
            return items


async def write_as_first_release(directory: Path) -> None:
    await insert(directory, "old")
    async with Network("upgrade", data_dir=directory) as network:
        peer = network.peer
    with closing(open_storage("sqlite", peer=peer, data_dir=directory)) as store:
        (held,) = store.logs()
        parts = {**held.components, **FIRST_RELEASE}
        rebind(store, msgspec.structs.replace(held, group=Digest("old id"), components=parts))
    shutil.rmtree(directory / "manifest")


async def test_log_with_the_former_signature_opens_only_for_the_same_group(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.groups.bonds.bootstrap_guard.JOIN_TIMEOUT", 0.1)
    await write_as_first_release(tmp_path)
    with pytest.raises(GroupTerminated, match="mosaik log rebind"):
        await insert(tmp_path, "other type", float)
    with pytest.raises(GroupTerminated, match="mosaik log rebind"):
        await insert(tmp_path, "other parameters", config=ConsensusConfig())
    assert await insert(tmp_path, "new") == {"old": 1, "new": 1}
    assert await insert(tmp_path, "again") == {"old": 1, "new": 1, "again": 1}
