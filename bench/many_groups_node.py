"""One node of the benchmark of many groups. It reads commands and prints results, one JSON line each."""

import asyncio
import gc
import json
import logging
import os
import resource
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from mosaik import ConsensusConfig, Group, GroupKey, Network, Offline, OutcomeUnknown
from mosaik.cli.node.run import run_async
from mosaik.machines import Map

__all__ = ["DESCRIPTOR_LIMIT", "Node"]

DESCRIPTOR_LIMIT: Final = 1024


class Node:
    """The commands of the benchmark. Each is a method whose result can be printed as JSON."""

    def __init__(self, network: Network, storage: str) -> None:
        self._network = network
        self._storage = storage
        self._groups: list[Group[Any, Any, Any]] = []

    async def join(self, count: int) -> None:
        """Join this many groups with the default timeouts, and wait until all are online."""
        config = ConsensusConfig(bootstrap_expect=3)
        for number in range(count):
            key = GroupKey.from_secret(f"shard {number} of the benchmark of many groups")
            stage = self._network.groups().with_key(key).with_consensus_config(config)
            self._groups.append(
                stage.with_state_machine(Map(str, str)).with_log_storage(self._storage).join()
            )
            await asyncio.sleep(0)  # Let the groups that have joined send their heartbeats.
        for group in self._groups:
            await group.when().online()
        gc.freeze()  # as `mosaik node` does

    async def usage(self) -> list[float]:
        """Return the CPU seconds so far, and the numbers of descriptors and threads."""
        cpu = time.process_time()
        descriptors = len(await asyncio.to_thread(os.listdir, "/proc/self/fd"))
        return [cpu, descriptors, threading.active_count()]

    async def led(self) -> int:
        """Return the number of groups that this node leads."""
        return sum(group.is_leader for group in self._groups)

    async def cpu(self) -> float:
        """Return the CPU seconds so far."""
        return time.process_time()

    async def load(self, busy: int, outstanding: int, seconds: float) -> float:
        """Write to those of the first ``busy`` groups that this node leads. Return the puts per second."""
        began = time.perf_counter()

        async def write(group: Group[Any, Any, Any], key: str) -> int:
            done = 0
            while time.perf_counter() < began + seconds:
                with suppress(Offline, OutcomeUnknown):  # Only acknowledged commands count.
                    await group.execute(Map.Insert(key, "v" * 64))
                    done += 1
                    continue
                await asyncio.sleep(0.01)
            return done

        led = [group for group in self._groups[:busy] if group.is_leader]
        writers = [write(group, str(key)) for group in led for key in range(outstanding)]
        return sum(await asyncio.gather(*writers)) / (time.perf_counter() - began)

    async def replace(self, dead: str) -> None:
        """Wait until every group has a leader other than the peer ``dead``."""
        for group in self._groups:
            while group.leader is None or str(group.leader) == dead:
                await asyncio.sleep(0.01)


async def _serve(directory: str, storage: str, bootstrap: list[str]) -> None:
    async with Network("many groups", data_dir=Path(directory), bootstrap=bootstrap) as network:
        node = Node(network, storage)
        print(json.dumps([str(network.peer), network.addresses[0]]), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, *arguments = json.loads(line)
            print(json.dumps(await getattr(node, name)(*arguments)), flush=True)


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTOR_LIMIT, DESCRIPTOR_LIMIT))
    logging.getLogger("mosaik").setLevel(logging.ERROR)  # The groups warn of the killed node.
    run_async(_serve(sys.argv[1], sys.argv[2], sys.argv[3:]))
