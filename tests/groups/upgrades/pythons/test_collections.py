"""Collections that mosaik 0.17 has stored with negative flags keep their data."""

import os
import subprocess

import pytest

from bench.commits import install
from bench.report import ROOT
from tests.golden.previous_release.releases import COMMITS, require_previous
from tests.groups.upgrades.pythons.interpreters import python_of

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.timeout(600)]

PROGRAM = """
import asyncio, enum, sys
from mosaik import ConsensusConfig, GroupKey, Network
from mosaik.collections import Dict

class Access(enum.IntFlag):
    READ = 1
    WRITE = 2
    RUN = 8
    ALL = ~0

async def main(step):
    async with Network("flags", data_dir="data", listen="127.0.0.1:0", mdns=False) as network:
        async def opened(name, **options):
            key, consensus = GroupKey.from_secret(sys.argv[2]), ConsensusConfig(bootstrap_delay=0.1)
            it = Dict.writer(network, name, Access, Access, key=key, consensus=consensus, **options)
            await it.when().online()
            return it

        if step == "write":
            await (await opened("old")).insert(Access.ALL, Access.ALL)
        elif step == "copy":
            old = await opened("old", negative_flags=True)
            assert await old.compare_exchange(Access.ALL, Access.ALL, Access.ALL)
            await (await opened("new")).extend(old)
        else:
            assert dict(await opened(step)) == {Access.ALL: Access.ALL}

asyncio.run(main(sys.argv[1]))
"""


def test_collection_refuses_to_start_empty_and_the_named_option_opens_it(tmp_path):
    require_previous()
    python, secret = python_of("3.14", tmp_path / "3.14"), os.urandom(32).hex()

    def run(step, source=ROOT):
        command, env = (
            [python, "-c", PROGRAM, step, secret],
            os.environ | {"PYTHONPATH": str(source)},
        )
        return subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True)

    written = run("write", install(tmp_path, COMMITS["0.17"]))
    assert written.returncode == 0, written.stderr
    refused = run("old")
    assert refused.returncode != 0
    assert "negative_flags=True" in refused.stderr
    for step in "copy", "new":
        result = run(step)
        assert result.returncode == 0, result.stderr
