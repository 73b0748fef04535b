"""A new user's first programs and tests, each in a new process."""

from collections.abc import Callable
from functools import partial
from importlib.metadata import entry_points
from typing import Final

from bench.features.programs import free_addresses, python, script
from bench.features.row import Row, Rows, require

_TALLY: Final = """
from mosaik import Machine, command

class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total
"""
_THREE_NODES: Final = """
import asyncio, tempfile
from mosaik import ConsensusConfig, GroupKey, Network

key = GroupKey.from_passphrase("three quick brown foxes", salt="tally")

def join(network):
    builder = network.groups().with_key(key).with_state_machine(Tally())
    builder = builder.with_consensus_config(ConsensusConfig(bootstrap_expect=3))
    return builder.with_log_storage("sqlite").join()

async def main(data):
    async with (
        Network("tally", data_dir=f"{data}/a") as a,
        Network("tally", data_dir=f"{data}/b", bootstrap=a.addresses) as b,
        Network("tally", data_dir=f"{data}/c", bootstrap=a.addresses) as c,
    ):
        groups = [join(a), join(b), join(c)]
        for group in groups:
            await group.when().online()
        print((await groups[0].execute(Tally.add(1))).result)

asyncio.run(main(tempfile.mkdtemp(dir=".")))
"""
_PYSYNCOBJ: Final = """
import sys, time
from pysyncobj import SyncObj, replicated

class Tally(SyncObj):
    total = 0

    @replicated
    def add(self, amount):
        self.total += amount
        return self.total

nodes = [Tally(own, [it for it in sys.argv[1:] if it != own]) for own in sys.argv[1:]]
while nodes[0]._getLeader() is None:
    time.sleep(0.05)
print(nodes[0].add(1, sync=True, timeout=30))
"""
_HARNESS_TEST: Final = """
from mosaik.testing import MachineHarness

def test_add():
    assert MachineHarness(Tally).execute(Tally.add(1)) == 1
"""
_CLUSTER_TEST: Final = """
import pytest
from mosaik.machines import Counter

@pytest.mark.asyncio
@pytest.mark.mosaik(nodes=3, storage="sqlite", machine="mosaik.machines:Counter")
async def test_count(cluster):
    async with cluster:
        leader = await cluster.leader()
        assert (await leader.execute(Counter.Increment(1))).result == 1
"""


def _pysyncobj() -> str:
    require("pysyncobj")
    return python(script("on_pysyncobj", _PYSYNCOBJ), *free_addresses(3))


def _test(name: str, code: str, *plugins: str) -> Callable[[], bool]:
    """Return a run of pytest with only these plugins, because this environment has many more."""
    others = (f"-pno:{it.name}" for it in entry_points(group="pytest11") if it.name not in plugins)
    command = "-m", "pytest", "-q", *others, script(f"test_{name}", code)
    return lambda: "1 passed" in python(*command)


async def rows() -> Rows:
    define = partial(python, script("define", f"{_TALLY}\nprint(Tally().add(1))"))
    floor = partial(python, script("floor", "import asyncio, msgspec, sqlite3, ssl; print(1)"))
    yield Row("define-machine", define, floor, "import asyncio, msgspec")
    yield Row(
        "readme", partial(python, script("readme", _TALLY + _THREE_NODES)), _pysyncobj, "PySyncObj"
    )
    nothing = _test("nothing", "def test_nothing(): pass", "asyncio")
    for name, code in ("harness", _TALLY + _HARNESS_TEST), ("cluster", _CLUSTER_TEST):
        work = _test(name, code, "asyncio", "mosaik")
        yield Row(f"pytest-{name}", work, nothing, "empty test without mosaik")
