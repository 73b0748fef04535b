"""The previous release ships to, prunes and restores a continuous backup that has the end marker."""

import subprocess
import sys
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from mosaik.storage.backup.bucket.end_marker import END_MARKER
from tests.platforms import needs_posix

_APPLICATION = """
import asyncio, sys
from pathlib import Path
from mosaik import ConsensusConfig, GroupKey, Network, Operator
from mosaik.machines import Counter

async def run(step, data_dir):
    bucket = Path("bucket").absolute()
    if step == "restore":
        await Operator.restore(bucket.as_uri(), "sqlite", data_dir=data_dir, new_cluster=True)
    async with Network("test", data_dir=data_dir) as node:
        builder = node.groups().with_key(GroupKey.from_passphrase("the key of a test", salt="a test"))
        builder = builder.with_state_machine(Counter()).with_log_storage("sqlite")
        builder = builder.with_consensus_config(ConsensusConfig(bootstrap_expect=1))
        if step == "ship":
            builder = builder.with_backup(bucket.as_uri(), interval=0.05, retention=1)
        group, older = builder.join(), {*bucket.glob("*.base")}
        await group.when().online()
        if step == "ship":
            await group.execute(Counter.Increment(1))
            await group.snapshot()
            while not (bases := {*bucket.glob("*.base")}) or bases & older:  # Until they have expired.
                await asyncio.sleep(0.05)
        problems = [each.code for each in (await group.inspect()).problems if "backup" in each.code]
        print(await group.query(Counter.Value()), *problems)

asyncio.run(run(*sys.argv[1:]))
"""


@pytest.mark.slow
@pytest.mark.timeout(600)
@needs_posix("env")
def test_previous_release_uses_and_keeps_a_backup_with_the_end_marker(
    previous: Path, tmp_path: Path
) -> None:
    (tmp_path / "application.py").write_text(_APPLICATION)
    (tmp_path / "bucket").mkdir()

    def run(release: Path, *arguments: str) -> str:
        command = [*wrapper_of(release), sys.executable, "application.py", *arguments]
        return subprocess.check_output(command, cwd=tmp_path, text=True).strip()

    assert run(ROOT, "ship", "node") == "1"
    assert run(previous, "ship", "node") == "2"
    assert (tmp_path / "bucket" / END_MARKER).exists()
    assert run(previous, "restore", "old") == "2"
    assert run(ROOT, "restore", "new") == "2"
