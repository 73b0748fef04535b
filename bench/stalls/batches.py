"""A process that proposes batches of ten thousand commands while it watches its own event loop.

Run as a module, it takes `Settings` as JSON and prints a ``done`` event in the format of a node.
"""

import asyncio
import gc
import json
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.stalls.loopwatch import TICK, Stall
from bench.stalls.watched import MACHINE, Stalls, WatchedMap, stalls_of
from mosaik.cli.node.run import run_async
from mosaik.groups import ConsensusConfig, Consistency, Group, GroupKey, Normal, Observer
from mosaik.machines import Map
from mosaik.network import Network
from mosaik.testing import Cluster, Process

__all__ = ["BATCH", "catch_up", "cluster_of_three", "propose_alone", "propose_to"]

#: Commands per batch, and the number of batches.
BATCH: Final = 10_000
_BATCHES: Final = 5


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The group to join, and the role in it.

    Attributes:
        network: The network's name.
        key_file: The group key file.
        consensus: The group's parameters.
        bootstrap: Nodes of the group to observe. If empty, the process is the only member of its
            own group.
        storage: The storage URL.
        data_dir: The data directory, for durable storage.
        behind: The index to apply up to before proposing.
    """

    network: str
    key_file: str
    consensus: dict[str, int | float]
    bootstrap: list[str] = []
    storage: str = "memory"
    data_dir: str | None = None
    behind: int = 0


class Outcome(msgspec.Struct, frozen=True):
    """The result of a run.

    Attributes:
        last: The index of the last command.
        size: The number of keys in the map.
        joining: The longest stalls of this process's loop before the first batch.
        proposing: The longest stalls from then on.
    """

    last: int
    size: int
    joining: list[Stall]
    proposing: list[Stall]


def cluster_of_three(directory: Path, backend: str, wrapper: Sequence[str] = ()) -> Cluster:
    """Return a cluster whose state machines watch their event loops."""
    consensus = {"bootstrap_delay": 0.3}
    return Cluster(
        directory, storage=backend, consensus=consensus, machine=MACHINE, wrapper=wrapper
    )


async def propose_to(cluster: Cluster) -> list[Stall]:
    """Propose batches through a new observer. Return its stalls meanwhile, and those of the nodes."""
    outcome, stalls = await _observe(cluster, behind=0)
    return outcome.proposing + stalls


async def catch_up(cluster: Cluster, behind: int) -> list[Stall]:
    """Like `propose_to`, but include the stalls of the observer while it fetches ``behind`` entries."""
    outcome, stalls = await _observe(cluster, behind)
    return outcome.joining + outcome.proposing + stalls


async def propose_alone(directory: Path, backend: str) -> list[Stall]:
    """Propose batches on the only member of a new group, and return its stalls meanwhile."""
    key_file = directory / "group.key"
    GroupKey.generate().write_file(key_file)
    settings = Settings(
        network="alone",
        key_file=str(key_file),
        consensus={"bootstrap_delay": 0.1},
        storage=backend,
        data_dir=str(directory / "node"),
    )
    return (await _propose_in_child(settings, directory / "proposer.log")).proposing


async def _observe(cluster: Cluster, behind: int) -> tuple[Outcome, list[Stall]]:
    settings = Settings(
        network=cluster.network,
        key_file=str(cluster.directory / "group.key"),
        consensus=dict(cluster.settings),
        bootstrap=list(cluster.addresses),
        behind=behind,
    )
    for node in cluster.nodes:
        await stalls_of(node, clear=True)
    outcome = await _propose_in_child(settings, cluster.directory / "proposer.log")
    stalls: list[Stall] = []
    for node in cluster.nodes:
        await node.wait_applied(outcome.last)
        stalls += await stalls_of(node)
    return outcome, stalls


async def _propose_in_child(settings: Settings, log: Path) -> Outcome:
    """Run this module in a child process, and return its result."""
    text = msgspec.json.encode(settings).decode()
    process = Process([sys.executable, "-m", __name__, text], log=log)
    await process.start()
    try:
        event = await process.wait_for_event("done", timeout=300)
    finally:
        await process.kill()
    outcome = msgspec.convert(event["outcome"], Outcome)
    assert outcome.size == BATCH <= outcome.last, "every command was applied"
    return outcome


async def _main(settings: Settings) -> Outcome:
    leadership = Observer() if settings.bootstrap else Normal()
    config = ConsensusConfig.from_mapping(settings.consensus).with_leadership(leadership)
    machine = WatchedMap()
    # As in `mosaik node`, exempt all objects so far from garbage collection.
    gc.collect()
    gc.freeze()
    async with Network(
        settings.network, bootstrap=settings.bootstrap, data_dir=settings.data_dir
    ) as network:
        builder = network.groups().with_key(GroupKey.from_file(settings.key_file))
        stage = builder.with_state_machine(machine).with_log_storage(settings.storage)
        async with stage.with_consensus_config(config).join() as group:
            await group.when().online()
            await group.when().committed().reaches(settings.behind)
            return await _propose(group, machine)


async def _propose(group: Group[Any, Any, Any], machine: WatchedMap) -> Outcome:
    joining = machine.stalls(Stalls())
    batch = [Map.Insert(f"key-{number}", "value") for number in range(BATCH)]
    await group.query(Map.Size(), Consistency.WEAK)
    # Building the batch stalled the loop. Let the watch record that stall, then discard it.
    await asyncio.sleep(2 * TICK)
    machine.stalls(Stalls(clear=True))
    last = size = 0
    for _ in range(_BATCHES):
        applied = await group.execute_many(batch)
        assert len(applied.results) == BATCH
        last = applied.end
        size = await group.query(Map.Size())
    return Outcome(last, size, joining, machine.stalls(Stalls()))


if __name__ == "__main__":
    options = msgspec.json.decode(sys.argv[1], type=Settings)
    outcome = msgspec.to_builtins(run_async(_main(options)))
    print(json.dumps({"event": "done", "outcome": outcome}), flush=True)
