"""Three members on SQLite, LMDB and RocksDB take writes through an outage that outlasts their disks.

No write may fail, every member must report the gap, and a drill must pass without an operator's step.
It needs rclone, and mounts small volumes:
``unshare -rm python -m tests.campaigns.workloads.backups.outage``.
"""

import asyncio
import json
import os
import shutil
import sys
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Final

from mosaik import Client, Operator
from mosaik.testing import Cluster
from tests.campaigns.command_line import print_counts
from tests.campaigns.workloads.backups.machine import Files
from tests.campaigns.workloads.backups.relay import Relay
from tests.campaigns.workloads.backups.workload import until
from tests.storage.snapshots.s3_server import s3_url, serve_s3
from tests.support.volumes import disk

_VOLUME_MIB: Final = 320
#: The state has 20 MiB, which is more than the reserve of SQLite and LMDB.
_ROWS: Final = 40
_ROWS_PER_MIB: Final = 2
_TIMEOUT: Final = 60.0


class Outage:
    def __init__(self, directory: Path) -> None:
        cluster = self.cluster = Cluster(
            directory,
            machine=f"{Files.__module__}:Files",
            consensus={"election_timeout": 4},
            path=[Path(__file__).parents[4]],
            start_timeout=_TIMEOUT,
        )
        self.client: Client[Any, Any, Any] = cluster.client(timeout=_TIMEOUT)
        self.operator = Operator(
            cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=_TIMEOUT
        )
        self.counts = Counter[str]()
        self.last = 0

    async def run(self, endpoint: str) -> None:
        async with AsyncExitStack() as stack:
            relay = await stack.enter_async_context(Relay(endpoint))
            url = s3_url(relay.endpoint, "bucket/files")
            for node, backend in zip(self.cluster, ("sqlite", "lmdb", "rocksdb"), strict=True):
                stack.enter_context(disk(node.data_dir, f"{_VOLUME_MIB}m,mode=700"))
                node.settings["storage"] = {"url": backend}
                node.settings["backup"] = {"url": url, "interval": 1}
            await stack.enter_async_context(self.cluster)
            await stack.enter_async_context(self.client)
            await stack.enter_async_context(self.operator)
            await self.write(_ROWS)
            await until(self.is_shipped)
            relay.is_down = True
            await self.write(2 * _VOLUME_MIB * _ROWS_PER_MIB)
            relay.is_down = False
            await self.write(2 * _ROWS)
            await until(self.is_shipped)
            await until(self.is_gap_reported)
            await self.drill()
        # A client hides the failure of one member.
        for node in self.cluster:
            text = (self.cluster.directory / f"{node.name}.log").read_text()
            for failure in ("is full", "the snapshot failed"):
                assert failure not in text, f"{node.name} has logged: {failure}"

    async def write(self, count: int) -> None:
        for number in range(count):
            row = Files.put(number % _ROWS, os.urandom((1 << 20) // _ROWS_PER_MIB))
            self.last = int(await self.client.execute(row))
            self.counts["acknowledged"] += 1
            for node in self.cluster:
                name = f"peak_mib_{node.settings['storage']['url']}"
                used = shutil.disk_usage(node.data_dir).used >> 20
                self.counts[name] = max(self.counts[name], used)
            await asyncio.sleep(0.04)  # Snapshots must keep up.

    async def is_shipped(self) -> bool:
        backup = (await self.operator.status()).backup
        return backup is not None and (backup.recovery_index or 0) >= self.last

    async def is_gap_reported(self) -> bool:
        reports = [await self.operator.status(node.peer) for node in self.cluster]
        return all("backup_gap" in [it.code for it in each.problems] for each in reports)

    async def drill(self) -> None:
        config = self.cluster.directory / f"{next(iter(self.cluster)).name}.toml"
        drill = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "mosaik", "drill", "--json", "--config", str(config)),
            stdout=asyncio.subprocess.PIPE,
        )
        output, _ = await drill.communicate()
        assert drill.returncode == 0, f"the drill has failed: {output.decode()}"
        (report,) = json.loads(output)["groups"]
        assert report["index"] >= self.last, f"the drill has ended early: {report}"
        self.counts["drilled_index"] = report["index"]


async def run(directory: Path) -> Counter[str]:
    """Run once, and return the counters. A failed check raises `AssertionError`."""
    (directory / "s3" / "bucket").mkdir(parents=True)
    with serve_s3(directory / "s3") as endpoint:
        await (outage := Outage(directory)).run(endpoint)
    return outage.counts


if __name__ == "__main__":
    print_counts("outage", run)
