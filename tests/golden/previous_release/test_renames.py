"""A client of the previous release, and its keys, while the group's code has renames."""

import asyncio
import sys
from pathlib import Path

import pytest

from mosaik import ConsensusConfig, GroupKey, Network
from tests.golden.previous_release.deployment import Release
from tests.groups.upgrades.test_renames import MARKED, SOURCE
from tests.schema.calls.support import IMPORTS, release

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

OLD_CLIENT = """
import asyncio, sys
from mosaik import Client, GroupKey

async def main(path, address, *names):
    key = GroupKey.from_file(path)
    async with Client("shop", bootstrap=[address], key=key, machine=Shop(), timeout=60) as client:
        for name in names:
            applied = await client.execute(Shop.add(make(name)), idempotency_key=name)
            assert applied.result == await client.query(Shop.find(make(name))) == make(name)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.parametrize("tag", ["", "\n    __tag__ = 'User'"], ids=["new tag", "recorded tag"])
async def test_old_client_notices_no_rename(tmp_path: Path, old: Release, tag: str) -> None:
    source = SOURCE.replace("(BaseModel):", f"(BaseModel):{tag}").replace("StoredAs, ", "")
    key, path, names = GroupKey.generate(), tmp_path / "group.key", list[str]()
    key.write_file(path)
    for code in release(source), release(SOURCE, *MARKED):
        names.append(code.__name__)
        async with Network("shop", data_dir=tmp_path / "data") as network:
            builder = network.groups().with_key(key).with_state_machine(code.Shop())
            builder = builder.with_consensus_config(ConsensusConfig(bootstrap_expect=1))
            async with builder.with_log_storage("sqlite").join() as group:
                await group.when().online()
                await group.upgrade()
                arguments = IMPORTS + source + OLD_CLIENT, str(path), network.addresses[0], *names
                process = await asyncio.create_subprocess_exec(
                    sys.executable, "-c", *arguments, cwd=old.source
                )
                assert await process.wait() == 0
                for name in names:
                    call = code.Shop.add(person := code.make(name))
                    assert (await group.execute(call, idempotency_key=name)).result == person
