"""A new member with an in-memory log, run as its own process. It reports how long it took to catch up."""

import argparse
import asyncio
import gc
import logging
import re
import sys
import time
from pathlib import Path
from typing import Any

import msgspec

from bench.groups.mosaik_client import NETWORK
from mosaik import ConsensusConfig, Group, GroupKey, Network, QueryOffline, SnapshotPolicy
from mosaik.cli.node.run import run_async
from mosaik.groups import Observer
from mosaik.machines import Map

__all__ = ["Join", "LongestStall", "WatchedMap", "peak_memory"]


class Join(msgspec.Struct, frozen=True):
    """The measurements of one new member.

    Attributes:
        seconds: The time from starting the node to the result of its first strong read.
        memory: The peak resident memory of the process in bytes.
        downloads: The number of snapshots that it downloaded.
        stall: The longest stall of its event loop in seconds.
    """

    seconds: float
    memory: int
    downloads: int
    stall: float


def peak_memory(pid: int | str = "self") -> int:
    """Return the peak resident memory of a process in bytes."""
    match = re.search(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    assert match is not None
    return int(match[1]) * 1024


class _DownloadCounter(logging.Handler):
    count = 0

    def emit(self, record: logging.LogRecord) -> None:
        self.count += "downloading the snapshot" in record.getMessage()


async def _wait_caught_up(group: Group[Any, Any, Any]) -> None:
    while True:
        try:
            await group.query(Map.Size())
        except QueryOffline:
            continue  # The replay can outlast the query timeout.
        return


class LongestStall(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """A query for the longest stall of a node's event loop since the previous one, in seconds."""


class WatchedMap(Map[str, str]):
    """A map of strings that also answers `LongestStall`."""

    def __init__(self) -> None:
        super().__init__(str, str)
        self._stalls: list[float] = []
        self._watcher = asyncio.create_task(record_stalls(self._stalls))

    @property
    def query_type(self) -> Any:
        return super().query_type | LongestStall

    def query(self, query: Any) -> Any:
        if not isinstance(query, LongestStall):
            return super().query(query)
        longest = max(self._stalls, default=0.0)
        self._stalls.clear()
        return longest


async def record_stalls(stalls: list[float]) -> None:
    """Append by how many seconds each short sleep ends late, until cancelled."""
    while True:
        before = time.perf_counter()
        await asyncio.sleep(0.002)
        stalls.append(time.perf_counter() - before - 0.002)


async def _join(options: argparse.Namespace) -> Join:
    downloads, stalls = _DownloadCounter(), [0.0]
    logging.getLogger("mosaik").addHandler(downloads)
    logging.getLogger("mosaik").setLevel(logging.INFO)
    config = ConsensusConfig(bootstrap_expect=3, leadership=Observer())
    policy = SnapshotPolicy(enabled=options.snapshots == "on")
    started = time.perf_counter()
    async with Network(NETWORK, bootstrap=options.addresses) as network:
        builder = network.groups().with_key(GroupKey.from_file(options.key)).with_snapshots(policy)
        stage = builder.with_consensus_config(config).with_state_machine(Map(str, str))
        group = stage.join()
        gc.freeze()  # as `mosaik node` does
        await group.when().leader_elected()
        watcher = asyncio.create_task(record_stalls(stalls))
        await group.when().online()
        await _wait_caught_up(group)
        join = Join(time.perf_counter() - started, peak_memory(), downloads.count, max(stalls))
        watcher.cancel()
    return join


def main(arguments: list[str]) -> None:
    """Join, and print the measurements as JSON."""
    parser = argparse.ArgumentParser()
    parser.add_argument("key")
    parser.add_argument("snapshots", choices=["on", "off"])
    parser.add_argument("addresses", nargs="+")
    print(msgspec.json.encode(run_async(_join(parser.parse_args(arguments)))).decode())


if __name__ == "__main__":
    main(sys.argv[1:])
