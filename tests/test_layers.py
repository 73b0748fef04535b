"""The three rings of docs/explanation/architecture.md, as far as the import contract cannot see them."""

import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent

COUNTER = """
import asyncio, sys
from mosaik import ConsensusConfig, GroupKey, Network
from mosaik.machines import Counter

async def count(key):
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.05)
    async with Network("app", data_dir=sys.argv[1]) as network:
        builder = network.groups().with_key(key).with_consensus_config(config)
        async with builder.with_state_machine(Counter()).with_log_storage("lmdb").join() as group:
            await group.when().online()
            await group.execute(Counter.Increment(1))
            await group.snapshot()
            await group.inspect()
            return (await group.execute(Counter.Increment(1))).result

key = GroupKey.generate()
assert [asyncio.run(count(key)), asyncio.run(count(key))] == [2, 4]
print(*sys.modules)
"""


def contract() -> dict[str, Any]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    contracts: list[dict[str, Any]] = project["tool"]["importlinter"]["contracts"]
    return contracts[0]


def test_group_with_a_state_machine_loads_only_the_core(tmp_path: Path) -> None:
    """A package's ``__init__``, or an import by name, could load a module that no import statement names."""
    command = [sys.executable, "-c", COUNTER, str(tmp_path)]
    loaded = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.split()
    assert set(loaded) & set(contract()["forbidden_modules"]) == {"mosaik.groups.clients"}


def test_every_package_is_in_a_ring() -> None:
    listed = {*contract()["source_modules"], *contract()["forbidden_modules"]}
    found = {
        f"{package}.{path.stem}"
        for package in ("mosaik", "mosaik.machines")
        for path in ROOT.joinpath(*package.split(".")).iterdir()
        if (path.suffix == ".py" or (path / "__init__.py").exists()) and path.stem[:2] != "__"
    }
    # The contract lists the contents of the first two.
    assert found - listed == {"mosaik.groups", "mosaik.machines", "mosaik._version"}
