"""Earlier releases run on a store that has a commit hint, and leave no outdated hint behind."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from bench.report import ROOT

#: Three members in one process. With ``add`` they all run, and with ``read`` only the first.
_PROGRAM = """
import asyncio, contextlib, sys, mosaik
from mosaik.machines import Counter

directory, action = sys.argv[1:]
config = mosaik.ConsensusConfig(bootstrap_expect=3, bootstrap_delay=0.1, query_timeout=3)
key = mosaik.GroupKey.from_secret(bytes(range(32)))

async def main():
    async with contextlib.AsyncExitStack() as stack:
        groups, addresses = [], None
        for number in range(3 if action == "add" else 1):
            network = mosaik.Network("test", data_dir=f"{directory}/{number}", bootstrap=addresses)
            addresses = (await stack.enter_async_context(network)).addresses
            builder = network.groups().with_key(key).with_consensus_config(config)
            groups.append(builder.with_state_machine(Counter()).with_log_storage("sqlite").join())
        if action == "add":
            await asyncio.gather(*(each.when().online() for each in groups))
            return (await groups[0].execute(Counter.Increment(100), timeout=60)).result
        while True:
            try:
                return await groups[0].query(Counter.Value(), mosaik.Consistency.WEAK)
            except mosaik.errors.QueryOffline:
                if groups[0].log_position.index and not groups[0].commit_index:
                    return "waits"

print(mosaik.__file__, asyncio.run(main()))
"""


@pytest.mark.slow
def test_member_uses_only_a_hint_that_the_last_writer_has_left(
    previous: Path, installed: Callable[[str], Path], tmp_path: Path
) -> None:
    def run(release: Path, action: str) -> str:
        command = [sys.executable, "-c", _PROGRAM, str(tmp_path), action]
        module, result = subprocess.check_output(
            command, cwd=release, text=True, timeout=120
        ).split()
        assert Path(module).is_relative_to(release)
        return result

    assert [run(ROOT, "add"), run(ROOT, "read")] == ["100", "100"]
    assert [run(installed("0.15"), "add"), run(ROOT, "read")] == ["200", "waits"]
    assert [run(ROOT, "add"), run(ROOT, "read")] == ["300", "300"]
    assert [run(previous, "add"), run(ROOT, "read")] == ["400", "400"]
