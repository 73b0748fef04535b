"""A client of the previous release, and its keys, while an argument and a field are retired and deleted."""

import asyncio
import sys
from pathlib import Path

import pytest

from mosaik import ConsensusConfig, GroupKey, Network
from tests.golden.previous_release.deployment import Release
from tests.groups.upgrades.test_shrinking_calls import DELETED, MARKED, OLD, SOURCE
from tests.schema.calls.support import IMPORTS

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

OLD_CLIENT = """
import asyncio, sys
from mosaik import Client, GroupKey
from mosaik.errors import VersionNotInForce

async def main(path, address, *names):
    key = GroupKey.from_file(path)
    async with Client("shop", bootstrap=[address], key=key, machine=Shop(), timeout=60) as client:
        if len(names) > 1:
            call = client.execute(put("x", pager="1"), idempotency_key=names[-1])
            (refused,) = await asyncio.gather(call, return_exceptions=True)
            assert isinstance(refused, VersionNotInForce) and "retired" in str(refused), refused
        for name in names:
            await client.execute(put(name), idempotency_key=name)
        assert await client.query(Shop.everything()) == [*names]

asyncio.run(main(*sys.argv[1:]))
"""


async def test_old_client_loses_only_the_calls_with_a_retired_value(
    tmp_path: Path, old: Release
) -> None:
    key, path, names = GroupKey.generate(), tmp_path / "group.key", list[str]()
    key.write_file(path)
    for code in OLD, MARKED, DELETED:
        names.append(code.__name__)
        async with Network("shop", data_dir=tmp_path / "data") as network:
            builder = network.groups().with_key(key).with_state_machine(code.Shop())
            builder = builder.with_consensus_config(ConsensusConfig(bootstrap_expect=1))
            async with builder.with_log_storage("sqlite").join() as group:
                await group.when().online()
                await group.upgrade()
                arguments = IMPORTS + SOURCE + OLD_CLIENT, str(path), network.addresses[0], *names
                process = await asyncio.create_subprocess_exec(
                    sys.executable, "-c", *arguments, cwd=old.source
                )
                assert await process.wait() == 0
                for name in names:
                    await group.execute(code.put(name), idempotency_key=name)
                assert await group.query(code.Shop.everything()) == names
