"""A node that runs on both versions, because it uses only the API that they share.

``python -m bench.baseline.node DIRECTORY STORAGE ADDRESS BOOTSTRAP...`` answers requests on its
standard input.
"""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from time import process_time
from typing import Any

import uvloop

from bench.baseline import records
from mosaik import ConsensusConfig, Group, GroupKey, Network, SnapshotPolicy

_IMPORTED = process_time()
# On a slow host, a scan of all records exceeds a quarter of the default election timeout.
_CONFIG = ConsensusConfig(bootstrap_expect=3, bootstrap_delay=0.2, election_timeout=6.0)


async def _online(group: Group[Any, Any, Any]) -> None:
    await group.when().online()


async def _cpu(group: Group[Any, Any, Any], index: int = 0) -> tuple[float, int]:
    """Wait until ``index`` is applied. Return the CPU seconds since the imports, and the applied index."""
    await group.when().committed().reaches(index)
    return process_time() - _IMPORTED, int(group.committed)


async def _serve(directory: str, storage: str, listen: str, *bootstrap: str) -> None:
    key = GroupKey.from_file(Path(directory).with_name("group.key"))
    async with Network("baseline", data_dir=directory, listen=listen, bootstrap=bootstrap) as node:
        builder = node.groups().with_key(key).with_consensus_config(_CONFIG)
        # Keep the whole log, and take snapshots only on request.
        builder = builder.with_snapshots(SnapshotPolicy(enabled=False))
        stage = builder.with_state_machine(records.Bank()).with_log_storage(storage)
        async with stage.join() as group:
            operations: dict[str, Any] = {
                "online": _online,
                "cpu": _cpu,
                **records.OPERATIONS,
            }
            while line := await asyncio.to_thread(sys.stdin.readline):
                request = json.loads(line)
                number, operation = request.pop("id"), operations[request.pop("op")]
                result = await operation(group, **request)
                print(json.dumps({"event": "response", "id": number, "result": result}), flush=True)


if __name__ == "__main__":
    sys.setswitchinterval(0.0005)  # As `mosaik node` does.
    uvloop.run(_serve(*sys.argv[1:]))
