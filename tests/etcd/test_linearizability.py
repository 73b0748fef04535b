"""Clients of all three members see one order of operations, while leaders are killed."""

import asyncio
import base64
import random
from collections import Counter
from itertools import count
from pathlib import Path
from typing import Any, cast

import httpx
import pytest

from mosaik.machines import Map
from mosaik.testing import Cluster
from mosaik.testing.linearizability import History, assert_linearizable
from tests.etcd.servers import address_of, mosaik_members, wait_until_serving
from tests.testing.linearizability.vacuity import assert_not_vacuous
from tests.waiting import until

pytestmark = pytest.mark.slow

KEYS = [base64.b64encode(name).decode() for name in (b"a", b"b", b"c")]
KILLS = 3
#: The operations that must complete before, between and after the kills.
STRETCH = 150


class Clients:
    """Use the JSON gateway as a `Map` of base64 strings, and record what they see."""

    def __init__(self, http: httpx.AsyncClient) -> None:
        self.history = History()
        self.completed = 0
        self._http = http
        self._values = (base64.b64encode(b"%d" % number).decode() for number in count())

    async def run(self, name: int, address: str) -> None:
        choices, seen = random.Random(name), dict.fromkeys(KEYS, next(self._values))
        while True:
            key, value = choices.choice(KEYS), next(self._values)
            options: list[Any] = [
                Map.Get(key),
                Map.Insert(key, value),
                Map.Exchange(key, seen[key], value),
            ]
            operation = choices.choice(options)
            number = self.history.begin(key, operation, client=name)
            try:
                output, revision = await self._perform(address, operation)
            except httpx.HTTPError as error:
                if isinstance(error, httpx.ConnectError) or isinstance(operation, Map.Get):
                    self.history.discard(number)
                else:
                    self.history.mark_unknown(number)
                await wait_until_serving(address)
                continue
            self.history.end(number, output, entry=revision)
            self.completed += 1
            seen[key] = value if revision else output or seen[key]

    async def _perform(self, address: str, operation: Any) -> tuple[Any, int | None]:
        """Return the result that a `Map` would give, and the revision if something was written."""
        key = {"key": operation.key}
        if isinstance(operation, Map.Get):
            reply = await self.post(address, "range", key)
            return reply.get("kvs", [{}])[0].get("value"), None
        if isinstance(operation, Map.Insert):
            value = cast("str", operation.value)
            reply = await self.post(address, "put", key | {"value": value, "prev_kv": True})
            return reply.get("prev_kv", {}).get("value"), int(reply["header"]["revision"])
        txn = {
            "compare": [key | {"target": "VALUE", "value": operation.expected}],
            "success": [{"request_put": {**key, "value": operation.new}}],
        }
        reply = await self.post(address, "txn", txn)
        return (True, int(reply["header"]["revision"])) if "succeeded" in reply else (False, None)

    async def post(self, address: str, method: str, body: object) -> Any:
        reply = await self._http.post(f"http://{address}/v3/kv/{method}", json=body)
        return reply.raise_for_status().json()

    async def advance(self) -> None:
        goal = self.completed + STRETCH
        await until(lambda: self.completed >= goal, within=60)


async def kill_leader(cluster: Cluster, clients: Clients) -> tuple[float, float]:
    """Kill the leader and restart it under its successor. Return when there was no leader."""
    leader = await cluster.leader()
    began = clients.history.mark()
    await leader.kill()
    await cluster.leader()
    ended = clients.history.mark()
    await leader.start()
    await wait_until_serving(address_of(leader))
    return began, ended


@pytest.mark.campaign
async def test_front_is_linearizable_and_writes_once_when_leaders_are_killed(
    tmp_path: Path,
) -> None:
    async with (
        mosaik_members(tmp_path, 3, heartbeat_interval=0.1, election_timeout=1.0) as cluster,
        httpx.AsyncClient(trust_env=False, verify=False, timeout=30) as http,
        asyncio.TaskGroup() as tasks,
    ):
        clients, addresses = Clients(http), [address_of(node) for node in cluster]
        running = [tasks.create_task(clients.run(*each)) for each in enumerate(addresses * 2)]
        changes: list[tuple[float, float]] = []
        for _ in range(KILLS):
            await clients.advance()
            changes.append(await kill_leader(cluster, clients))
        await clients.advance()
        for task in running:
            task.cancel()

    operations = clients.history.operations()
    assert_linearizable(operations)
    assert_not_vacuous(
        operations,
        changes,
        is_read=lambda each: isinstance(each.input, Map.Get),
        is_exchange=lambda each: isinstance(each.input, Map.Exchange),
    )
    # Each write takes one revision after the first. One that was applied twice would leave a gap.
    revisions = Counter(each.entry for each in operations if each.entry)
    unknown = sum(each.ended is None for each in operations)
    assert set(revisions.values()) == {1}
    assert max(revisions) - 1 <= len(revisions) + unknown
