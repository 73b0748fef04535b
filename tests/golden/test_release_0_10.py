"""Clients of 0.10 are refused, and so is the data of a `Machine` that 0.11.0 has not pinned."""

from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from mosaik import Client, GroupKey, GroupTerminated, Network
from mosaik.admin.rebind import rebind_store
from mosaik.client import connection
from mosaik.errors import GroupMismatch
from mosaik.groups.clients.wire import Hello
from mosaik.groups.runtime import lifecycle
from mosaik.groups.runtime.machine.versions.unpinned import refuse_unpinned
from mosaik.machines import Counter
from mosaik.storage.offline import open_offline
from tests.golden import unpack
from tests.golden.nodes import _ALONE, Shop
from tests.golden.release_0_9.record import KEY, running

STEPS = r"that of mosaik 0\.10.*every member with mosaik 0\.11\.0"


@pytest.fixture(autouse=True)
def unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    unpack("release-0.10")


def stored() -> list[Any]:
    with open_offline("sqlite", data_dir=Path("plain")) as store:
        logs = map(store.log, store.logs())
        return [(it.identity, it.hard_state, it.last_id, it.snapshot) for it in logs]


async def start_shop() -> None:
    key = GroupKey.from_file("keys/group.key").derive("shop")
    async with Network("golden", data_dir="plain") as network:
        builder = network.groups().with_key(key).with_consensus_config(_ALONE)
        async with builder.with_state_machine(Shop()).with_log_storage("sqlite").join() as group:
            await group.when().online()


async def test_member_refuses_unpinned_log_unchanged() -> None:
    before = stored()
    with pytest.raises(GroupTerminated, match=STEPS):
        await start_shop()
    assert stored() == before


@pytest.mark.parametrize(
    "doubt", [{"configurations": ()}, {"suspect": 99}], ids=["joining", "damaged"]
)
async def test_node_whose_log_proves_nothing_stops_only_when_it_has_caught_up(
    monkeypatch: pytest.MonkeyPatch, doubt: dict[str, Any]
) -> None:
    async def refuse_in_doubt(code: Any, opened: Any) -> None:
        with patch.object(opened, "recovered", replace(opened.recovered, **doubt)):
            await refuse_unpinned(code, opened)

    monkeypatch.setattr(lifecycle, "refuse_unpinned", refuse_in_doubt)
    with pytest.raises(GroupTerminated, match=f"at index .*{STEPS}"):
        await start_shop()


def test_rebind_refuses_unpinned_log_unchanged() -> None:
    before = stored()
    (old,) = (identity for identity, *_, snapshot in before if snapshot.metadata.machine.defaults)
    renamed = replace(old, group=old.group[::-1], components={**old.components, "machine": "00"})
    with pytest.raises(GroupMismatch, match=STEPS):
        rebind_store("sqlite", Path("plain"), renamed, Shop(), group=old.group.hex())
    assert stored() == before


async def test_client_of_0_10_is_told_to_upgrade(monkeypatch: pytest.MonkeyPatch) -> None:
    def old_hello(*fields: Any, **_: object) -> Hello:
        return Hello(*fields)

    monkeypatch.setattr(connection, "Hello", old_hello)
    async with running("new", Counter()) as (network, _):
        client = Client("old", bootstrap=network.addresses, key=KEY, machine=Counter())
        with pytest.raises(GroupMismatch, match=r"upgrade it to 0\.11\.0"):
            async with client:
                await client.query(Counter.Value())
