"""A node that runs on both versions, because it uses only the API that they share.

``python -m bench.baseline.node ROLE DIRECTORY STORAGE ADDRESS BOOTSTRAP...`` answers requests on its
standard input. The role is ``voter``, ``observer``, ``alone``, or ``bank`` for a voter with a `Machine`.
"""

from __future__ import annotations

import asyncio
import json
import sys
from functools import partial
from pathlib import Path
from time import perf_counter, process_time
from typing import Any

import uvloop

from bench.baseline import records
from bench.load import KEYS, VALUE, ClosedLoop, key_names
from mosaik import ConsensusConfig, Group, GroupKey, Network, SnapshotPolicy
from mosaik.groups.config import Observer
from mosaik.machines import Map, StateMachine

_IMPORTED = process_time()
_CONFIGS = {
    "voter": ConsensusConfig(bootstrap_expect=3),
    # On a slow host, a scan of all records exceeds a quarter of the default election timeout.
    "bank": ConsensusConfig(bootstrap_expect=3, bootstrap_delay=0.2, election_timeout=6.0),
    "observer": ConsensusConfig(bootstrap_expect=3, leadership=Observer()),
    "alone": ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.1),
}


def _machine(role: str) -> StateMachine[Any, Any, Any]:
    return records.Bank() if role == "bank" else Map(str, str)


async def _online(group: Group[Any, Any, Any]) -> None:
    await group.when().online()


async def _cpu(group: Group[Any, Any, Any], index: int = 0) -> tuple[float, int]:
    """Wait until ``index`` is applied. Return the CPU seconds since the imports, and the applied index."""
    await group.when().committed().reaches(index)
    return process_time() - _IMPORTED, int(group.committed)


async def _load(group: Group[Any, Any, Any], outstanding: int, seconds: float) -> float:
    loop, keys = ClosedLoop(seconds, 0.5), key_names()

    def on_done(started: float, pending: asyncio.Future[Any]) -> None:
        loop.done(started, pending.exception() is None)

    def send(number: int) -> None:
        callback = partial(on_done, perf_counter())
        group.execute(Map.Insert(keys[number % KEYS], VALUE)).add_done_callback(callback)

    return (await loop.run(send, outstanding)).rate


async def _fill(group: Group[Any, Any, Any], count: int) -> int:
    commands = [Map.Insert(key, VALUE) for key in key_names()]
    for _ in range(count // KEYS):
        await group.execute_many(commands)
    return int(group.committed)


async def _replayed(group: Group[Any, Any, Any], index: int) -> float:
    """Return the entries applied per second, from the first applied entry to ``index``."""
    await group.when().committed().reaches(1)
    first, started = int(group.committed), perf_counter()
    await group.when().committed().reaches(index)
    return (index - first) / (perf_counter() - started)


async def _serve(role: str, directory: str, storage: str, listen: str, *bootstrap: str) -> None:
    key = GroupKey.from_file(Path(directory).with_name("group.key"))
    async with Network("baseline", data_dir=directory, listen=listen, bootstrap=bootstrap) as node:
        builder = node.groups().with_key(key).with_consensus_config(_CONFIGS[role])
        if role in ("alone", "bank"):  # Keep the whole log, and take snapshots only on request.
            builder = builder.with_snapshots(SnapshotPolicy(enabled=False))
        stage = builder.with_state_machine(_machine(role)).with_log_storage(storage)
        async with stage.join() as group:
            operations: dict[str, Any] = {
                "online": _online,
                "load": _load,
                "fill": _fill,
                "replayed": _replayed,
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
