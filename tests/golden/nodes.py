"""The files of a real node: its keys, its data directory with snapshots, and a backup.

Each group has state in a snapshot, and more in the log after it. So reading it back covers the
commands, the sessions and the snapshot of each kind of machine.

A recorder sets up its node itself, so that no change to the harness changes a recording.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Final, NamedTuple

from mosaik import (
    Client,
    ConsensusConfig,
    EncryptionKey,
    Group,
    GroupKey,
    Machine,
    Network,
    SnapshotPolicy,
    command,
    query,
)
from mosaik.cli import main as mosaik
from mosaik.collections import Dict, OpenOptions, PriorityQueue, Vec
from mosaik.config import BackupSection, Config
from mosaik.coordination import KV, watch
from mosaik.errors import CommandFailed
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Acquire, GetLock, Put
from mosaik.protocol.identity.credential import Credential

__all__ = [
    "VARIANTS",
    "Shop",
    "check_node",
    "check_repeats",
    "continuous_url",
    "encryption_options",
    "record_node",
    "restore_node",
    "write_keys",
]

VARIANTS: Final = ("plain", "encrypted")
_ALONE: Final = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.05)
#: Without the entries before it, a node cannot do without a snapshot that it fails to read.
_PRUNING: Final = SnapshotPolicy(keep=1)
_CENTURY: Final = 100 * 365 * 86400
_STAGES: Final = ("in the snapshot", "in the log")
#: State of version 2 of `KeyValue`, in the snapshot and in the log.
_HISTORY_EVENTS: Final = 12_345
_HISTORY_BYTES: Final = 23 << 20


@dataclass(frozen=True)
class Order:
    item: str
    price: Decimal = Decimal("1.50")
    placed: datetime = datetime(2026, 1, 2, tzinfo=UTC)
    tags: frozenset[str] = frozenset({"a", "b"})


class Shop(Machine, name="shop"):
    orders: list[Order] = []

    @command
    def place(self, order: Order) -> int:
        self.orders.append(order)
        self.emit("orders", order.item)
        self.schedule(Shop.fail(), after=_CENTURY, key=order.item)
        return len(self.orders)

    @command
    def fail(self) -> None:
        self.orders.clear()
        raise ZeroDivisionError

    @query
    def all_orders(self) -> list[Order]:
        return self.orders


class _Node(NamedTuple):
    network: Network
    store: Group[Any, Any, Any]
    shop: Group[Any, Any, Any]
    table: Any
    vector: Any
    queue: Any

    @property
    def groups(self) -> list[Group[Any, Any, Any]]:
        return [self.store, self.shop, self.table.group, self.vector.group, self.queue.group]


def write_keys(directory: Path) -> None:
    """Write the key files that the nodes use. The group key is in the middle of a rotation."""
    directory.mkdir()
    key = GroupKey.from_secret(bytes(range(32))).successor()
    key.write_file(directory / "group.key")
    key.issue("ann", role="write", prefixes=["ann/"]).write_file(directory / "ann.credential")
    EncryptionKey(bytes(range(32, 64))).write_file(directory / "encryption.key")


@asynccontextmanager
async def _running(
    keys: Path, data_dir: Path, variant: str, backup_url: str | None = None
) -> AsyncGenerator[_Node]:
    key = GroupKey.from_file(keys / "group.key")
    encryption = (
        EncryptionKey.from_file(keys / "encryption.key") if variant == "encrypted" else None
    )
    config = Config(backup=BackupSection(url=backup_url))
    async with Network(
        "golden", data_dir=data_dir, encryption_key=encryption, config=config
    ) as network:

        def join(key: GroupKey, machine: Any) -> Group[Any, Any, Any]:
            builder = network.groups().with_key(key).with_consensus_config(_ALONE)
            builder = builder.with_snapshots(_PRUNING)
            return builder.with_state_machine(machine).with_log_storage("sqlite").join()

        options: OpenOptions = {
            "key": key,
            "storage": "sqlite",
            "consensus": _ALONE,
            "snapshots": _PRUNING,
        }
        node = _Node(
            network,
            join(key, KeyValue()),
            join(key.derive("shop"), Shop()),
            Dict.writer(network, "table", str, int, **options),
            Vec.writer(network, "vector", str, **options),
            PriorityQueue.writer(network, "queue", int, str, str, **options),
        )
        await asyncio.gather(*(group.when().online() for group in node.groups))
        yield node


def _client(node: _Node, keys: Path) -> Client[Any, Any, Any]:
    credential = Credential.from_file(keys / "ann.credential")
    return Client(
        "golden", bootstrap=node.network.addresses, key=credential, machine=KeyValue(), timeout=60
    )


async def record_node(keys: Path, data_dir: Path, variant: str) -> list[str]:
    """Create a node's data directory and its continuous backup, and return the ids of its groups."""
    await asyncio.to_thread(Path(f"{variant}.continuous").mkdir)
    url = continuous_url(variant)
    async with _running(keys, data_dir, variant, url) as node, _client(node, keys) as client:
        await node.store.upgrade()
        await KV(node.store).set_history(max_events=_HISTORY_EVENTS)
        for number, stage in enumerate(_STAGES):
            await client.execute(Put(f"ann/{stage}", b"value"), idempotency_key=stage)
            await KV(node.store).put(f"leased {stage}", b"", ttl=_CENTURY)
            await node.store.execute(Acquire("lock", _CENTURY, stage.encode()))
            await node.shop.execute(Shop.place(Order(stage)), idempotency_key=stage)
            with suppress(CommandFailed):
                await node.shop.execute(Shop.fail())
            await node.table.insert(stage, number)
            await node.vector.push_back(stage)
            await node.queue.insert(number, stage, "value")
            if stage == "in the snapshot":
                for group in node.groups:
                    await group.snapshot()
                    await _wait_for_base(group)  # So the next stage is shipped as a run.
        await KV(node.store).set_history(max_bytes=_HISTORY_BYTES)
        return [group.id.hex() for group in node.groups]


async def _wait_for_base(group: Group[Any, Any, Any]) -> None:
    while not ((backup := (await group.inspect()).backup) and backup.recovery_index):
        await asyncio.sleep(0.05)


def continuous_url(variant: str) -> str:
    """Return the URL of a node's continuous backup in the working directory."""
    return Path(f"{variant}.continuous").absolute().as_uri()


def encryption_options(variant: str) -> list[str]:
    """Return the options with which a command opens a node's files, from the directory above them."""
    return ["--encryption-key-file", "keys/encryption.key"] if variant == "encrypted" else []


def restore_node(variant: str, backup: str) -> None:
    """Restore a backup in the working directory to ``restored``, with a new cluster for each group."""
    command = ["log", "restore", backup, "sqlite", "--data-dir", "restored"]
    for group in Path("groups").read_text().split():
        command += ["--group", group]
    assert mosaik([*command, "--new-cluster", "--yes", *encryption_options(variant)]) == 0


async def check_node(keys: Path, data_dir: Path, variant: str, *, is_new_cluster: bool) -> None:
    """Start a node, and assert that it has everything that `record_node` wrote."""
    async with _running(keys, data_dir, variant) as node, _client(node, keys) as client:
        assert [item.key async for item in KV(client).items("ann/")] == sorted(
            f"ann/{stage}" for stage in _STAGES
        )
        assert await node.shop.query(Shop.all_orders()) == [Order(stage) for stage in _STAGES]
        assert dict(node.table) == {stage: number for number, stage in enumerate(_STAGES)}
        assert list(node.vector) == [entry.key for entry in node.queue] == list(_STAGES)
        assert await node.store.upgrade() == KeyValue().version
        usage = await KV(node.store).usage()
        assert (usage.history_events, usage.history_bytes) == (_HISTORY_EVENTS, _HISTORY_BYTES)
        if not is_new_cluster:  # A new cluster ends the leases and the watches.
            assert await KV(node.store).count("leased") == len(_STAGES)
            lock = await node.store.query(GetLock("lock"))
            assert lock.holder is not None
            assert lock.holder.value == _STAGES[0].encode()
            events = watch(node.shop, "orders", type=str, since=0)
            assert [(await anext(events)).value for _ in _STAGES] == list(_STAGES)


async def check_repeats(keys: Path, data_dir: Path) -> None:
    """Assert that the recorded idempotency keys give their first results. They must not have expired."""
    async with _running(keys, data_dir, "plain") as node, _client(node, keys) as client:
        before = [item async for item in KV(client).items("ann/")]
        for count, stage in enumerate(_STAGES, 1):
            await client.execute(Put(f"ann/{stage}", b"value"), idempotency_key=stage)
            applied = await node.shop.execute(Shop.place(Order(stage)), idempotency_key=stage)
            assert applied.result == count
        assert [item async for item in KV(client).items("ann/")] == before
