"""Members of the previous release are replaced one at a time, under load from clients of both releases."""

import asyncio
import sys
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from mosaik import (
    Client,
    CommandFailed,
    ConsensusConfig,
    Credential,
    GroupKey,
    IdempotencyConflict,
    Network,
)
from mosaik.client.connection import Connection
from mosaik.testing import ClusterNode
from tests.golden.previous_release.client import TIMEOUT, connect
from tests.golden.previous_release.deployment import Deployment, Release
from tests.golden.previous_release.machines import Currency, Ledger, Payment
from tests.golden.previous_release.upgrade import upgrade
from tests.groups.upgrades.shop import EDITS, SOURCE
from tests.platforms import needs_posix
from tests.schema.calls.support import IMPORTS, release

pytestmark = [pytest.mark.slow, pytest.mark.real_time, needs_posix("env")]


async def test_rolling_upgrade_under_load_keeps_everything_that_was_acknowledged(
    tmp_path: Path, old: Release, new: Release
) -> None:
    await upgrade(Deployment(tmp_path, "sqlite"), old, new, rolls_back=False)


PAYMENT = Payment("anna", 1, Decimal(5), Currency.EUR, datetime(2024, 2, 29, tzinfo=UTC))


async def is_used_up_by_failure(client: Client[Any, Any, Any], key: str) -> bool:
    with pytest.raises(CommandFailed):
        await client.execute(Ledger.fail(PAYMENT), idempotency_key=key)
    try:
        await client.execute(Ledger.pay(PAYMENT), idempotency_key=key)
    except IdempotencyConflict:
        return True
    return False


async def count_tracebacks(member: ClusterNode, key: GroupKey | Credential) -> int:
    """Send a failing command twice. Count the errors that have frames."""
    name = member.settings["network"]["name"]
    count = 0
    async with Client(
        name, bootstrap=[member.address], key=key, machine=Ledger(), timeout=TIMEOUT
    ) as client:
        for _ in range(2):
            with pytest.raises(CommandFailed) as raised:
                await client.execute(Ledger.fail(PAYMENT), idempotency_key="frames")
            assert "at log index" in str(raised.value.__cause__)
            count += ", in fail" in str(raised.value.__cause__)
    return count


async def test_failure_leaves_its_key_unused_under_a_leader_of_either_release(
    tmp_path: Path, old: Release, new: Release
) -> None:
    deployment = Deployment(tmp_path, "sqlite")
    first, _, third = deployment.cluster
    async with (
        deployment.running(members=old, clients={}),
        connect(tmp_path / "node-1.toml", "group") as client,
    ):
        await deployment.replace(first, new)
        for leader in third, first:
            await deployment.lead(leader)
            assert not await is_used_up_by_failure(client, leader.name)

        # The old member passes a result on unread.
        group_key = GroupKey.from_file(tmp_path / "group.key")
        with patch.object(Connection, "is_leader", new=True):  # The client stays with that member.
            assert await count_tracebacks(third, group_key) == 2
            assert await count_tracebacks(third, group_key.issue("web", role="write")) == 0


#: A node of the previous release stores a key. Then a client calls the node that has replaced it.
OLD_PROCESS = """
import asyncio, sys
from mosaik import Client, ConsensusConfig, GroupKey, Network, Unknown
from mosaik.errors import AdditionNotInForce

async def main(directory, address=None):
    key = GroupKey.from_file(f"{directory}/group.key")
    if address is None:
        async with Network("shop", data_dir=f"{directory}/data") as network:
            builder = network.groups().with_key(key).with_state_machine(Shop()).with_log_storage("sqlite")
            async with builder.with_consensus_config(ConsensusConfig(bootstrap_expect=1)).join() as group:
                await group.when().online()
                await group.execute(put("first"), idempotency_key="first")
        return
    async with Client("shop", bootstrap=[address], key=key, machine=Shop(), timeout=60) as client:
        for name in ("first", "second", "third"):
            assert (await client.execute(put(name), idempotency_key=name)).result == name
        (removed,) = await asyncio.gather(client.execute(Shop.clear()), return_exceptions=True)
        assert isinstance(removed, AdditionNotInForce) and "update the caller" in str(removed), removed
        assert await client.query(Shop.speed()) == Unknown("", "fast")

asyncio.run(main(*sys.argv[1:]))
"""


async def test_client_and_keys_of_the_previous_release_outlast_unmarked_changes(
    tmp_path: Path, old: Release
) -> None:
    async def run_old(*arguments: str) -> None:
        script = IMPORTS + SOURCE + OLD_PROCESS
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", script, str(tmp_path), *arguments, cwd=old.source
        )
        assert await process.wait() == 0

    key, code = GroupKey.generate(), release(SOURCE, *EDITS)
    key.write_file(tmp_path / "group.key")
    await run_old()
    async with Network("shop", data_dir=tmp_path / "data") as network:
        builder = (
            network.groups()
            .with_key(key)
            .with_state_machine(code.Shop())
            .with_log_storage("sqlite")
        )
        async with builder.with_consensus_config(
            ConsensusConfig(bootstrap_expect=1)
        ).join() as group:
            await group.when().online()
            await group.execute(code.put("second"), idempotency_key="second")
            await run_old(network.addresses[0])
            for name in ("first", "third"):
                await group.execute(code.put(name), idempotency_key=name)
            await group.execute(code.put("fourth", urgent=True))
            calls = await group.query(code.Shop.everything())
    assert calls == ["first", "second", "third", "fourth!"]
