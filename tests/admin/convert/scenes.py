"""What mosaik 0.12.0 does for `record.py`. Each scene leaves its backups in the directory ``recorded``."""

import asyncio
import json
import socket
import sys
import tarfile
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

import mosaik
from mosaik import Client, EncryptionKey, Group, Network
from mosaik.collections import Cell, Dict, OpenOptions, PriorityQueue, Set, Vec
from mosaik.errors import CommandFailed, MosaikError, Offline
from mosaik.machines import Counter, KeyValue, StateMachine
from mosaik.machines.key_value import Grant, Put
from tests.admin.convert.machines import (
    ALONE,
    DELAY,
    LOOKALIKE,
    NETWORK,
    NIGHT,
    Booking,
    Diary,
    FirstDiary,
    FirstKiosk,
    Kiosk,
    Ledger,
    Line,
    Position,
    SecondDiary,
    SecondKiosk,
    SecondLedger,
    Shop,
    SoldOut,
    Taken,
    key_of,
)

OUT: Final = Path("recorded")
BACKENDS: Final = ("sqlite", "lmdb", "rocksdb")
CONFIG: Final = """
[network]
name = "{network}"
data_dir = "{backend}-data"
listen = "{listen}"
bootstrap = {addresses}

[storage]
url = "{backend}"
encryption_key_file = "encryption.key"

[group]
key_file = "shop.key"
machine = "tests.admin.convert.machines:Shop"

[groups.kv]
key_file = "kv.key"

[consensus]
bootstrap_expect = 3
election_timeout = 4
"""

AnyGroup = Group[Any, Any, Any]


async def run(line: str) -> str:
    """Run a command of mosaik, and return its output."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "mosaik", *line.split(), stdout=asyncio.subprocess.PIPE
    )
    output = (await process.communicate())[0].decode()
    print(f"$ mosaik {line}\n{output}", end="", flush=True)
    assert process.returncode == 0
    return output


# -- three members ---------------------------------------------------------------------------------


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


def configure() -> dict[str, str]:
    """Write the keys and the members' configuration files. Return each member's address."""
    EncryptionKey.generate().write_file("encryption.key")
    for name in "shop", "kv":
        key_of(name).write_file(f"{name}.key")
    addresses = {backend: free_address() for backend in BACKENDS}
    for backend, listen in addresses.items():
        listed = json.dumps([*addresses.values()])
        text = CONFIG.format(network=NETWORK, backend=backend, listen=listen, addresses=listed)
        Path(f"{backend}.toml").write_text(text)
    return addresses


class Load:
    """Keyed writes to both groups. It knows which were sent, and the result of each acknowledged one."""

    def __init__(self) -> None:
        self.shop = Client.from_config("sqlite.toml", machine=Shop())
        self.kv = Client.from_config("sqlite.toml", group="kv", machine=KeyValue())
        self.sent = 0
        self.orders: dict[int, int] = {}
        self.puts: dict[int, int] = {}

    async def order(self, number: int) -> None:
        with suppress(MosaikError):
            placed = await self.shop.execute(Shop.place(number, NIGHT), idempotency_key=str(number))
            self.orders[number] = placed.result.count

    async def put(self, number: int) -> None:
        with suppress(MosaikError):
            put = await self.kv.execute(Put(str(number), b"value"), idempotency_key=str(number))
            self.puts[number] = put.result

    async def write(self) -> None:
        number = self.sent
        self.sent += 1
        await asyncio.gather(self.order(number), self.put(number))

    async def run(self) -> None:
        async with self.shop, self.kv, asyncio.TaskGroup() as writes:
            while True:
                writes.create_task(self.write())
                await asyncio.sleep(0.25)

    async def advance(self) -> None:
        """Wait until both groups have acknowledged further writes."""
        orders, puts = len(self.orders), len(self.puts)
        while len(self.orders) < orders + 5 or len(self.puts) < puts + 5:
            await asyncio.sleep(0.05)


async def three_members(delay: float = DELAY) -> dict[str, object]:
    """Stop three processes under load, one by one. The first misses writes that the others acknowledge."""
    addresses = configure()
    command = sys.executable, "-m", "mosaik", "node", "--log-level", "error", "--config"
    members = {it: await asyncio.create_subprocess_exec(*command, f"{it}.toml") for it in BACKENDS}
    try:
        for group in "default", "kv":
            await run(f"status --wait 120 --voters 3 --config sqlite.toml --group {group}")
        await run("reconfigure read_lease=0.25 max_idempotency_keys=9000 --config sqlite.toml")
        await run("key revoke early --config sqlite.toml")
        await run(f"leader transfer {addresses['rocksdb']} --config sqlite.toml")
        load = Load()
        for _ in range(5):
            await load.write()
        await load.shop.execute(Shop.plan("early", delay))
        for group in "default", "kv":
            await run(f"upgrade --config sqlite.toml --group {group}")
            await run(f"snapshot --config sqlite.toml --group {group}")
        await run("key revoke late --config sqlite.toml")
        writing = asyncio.create_task(load.run())
        await load.shop.execute(Shop.plan("late", delay))
        with suppress(CommandFailed):
            await load.shop.execute(Shop.note_if_open("", NIGHT), idempotency_key="failed")
        for backend in BACKENDS:
            # The leader is the last, and takes writes that it cannot commit.
            await (asyncio.sleep(0.5) if backend == "rocksdb" else load.advance())
            members[backend].terminate()
            await members[backend].wait()
        writing.cancel()
        await asyncio.wait([writing])
    finally:
        for member in members.values():
            if member.returncode is None:
                member.kill()
    for backend in BACKENDS:
        await run(f"log backup {backend} {OUT}/{backend}.backup --config {backend}.toml")
    (OUT / "encryption.key").write_bytes(Path("encryption.key").read_bytes())
    return {"sent": load.sent, "orders": load.orders, "puts": load.puts}


# -- single members --------------------------------------------------------------------------------


@asynccontextmanager
async def alone(
    name: str, machine: StateMachine[Any, Any, Any], store: str = "sqlite", directory: str = ""
) -> AsyncGenerator[AnyGroup]:
    async with Network(NETWORK, data_dir=directory or name) as network:
        builder = network.groups().with_key(key_of(name)).with_consensus_config(ALONE)
        async with builder.with_state_machine(machine).with_log_storage(store).join() as group:
            await group.when().online()
            yield group


async def back_up(name: str, file: str = "", store: str = "sqlite", options: str = "") -> None:
    await run(f"log backup {store} {OUT}/{file or name}.backup --data-dir {name} {options}")


async def diary() -> None:
    """A `Machine` with three releases, and the backups that are refused on the way."""
    async with alone("diary", FirstDiary()) as group:
        await group.execute(FirstDiary.plan(DELAY))
        await group.execute(FirstDiary.keep(), idempotency_key="early")
        with suppress(Taken):
            await group.execute(FirstDiary.take(), idempotency_key="take")
    await back_up("diary", "no-snapshot")
    async with alone("diary", SecondDiary()) as group:
        await group.upgrade()
        await group.snapshot()
    async with alone("diary", Diary()) as group:
        await group.upgrade()
    await back_up("diary", "upgraded-after-snapshot")
    async with alone("diary", Diary()) as group:
        await group.snapshot()
        await group.execute(Diary.keep(), idempotency_key="late")
        await group.backup(OUT / "running.backup")
    await back_up("diary")
    await back_up("diary", "history", options="--history")
    async with alone("diary", Diary(), directory="other-cluster") as group:
        await group.snapshot()
    await back_up("other-cluster")


async def kiosk() -> None:
    """A `Machine` with events and a rejection, whose calls have renamed a class and deleted its field."""
    async with alone("kiosk", FirstKiosk()) as group:
        await group.execute(FirstKiosk.sell(Line("tea"), 1, DELAY), idempotency_key="early")
        with suppress(SoldOut):
            await group.execute(FirstKiosk.sell(Line("sold out"), 1), idempotency_key="early out")
    for machine in SecondKiosk(), Kiosk():
        async with alone("kiosk", machine) as group:
            await group.upgrade()
    async with alone("kiosk", Kiosk()) as group:
        await group.snapshot()
        await group.execute(Kiosk.sell(Position("tea"), 10), idempotency_key="late")
        with suppress(SoldOut):
            await group.execute(Kiosk.sell(Position("sold out"), 1), idempotency_key="late out")
    await back_up("kiosk")


async def ledger() -> None:
    """A plain `StateMachine` without snapshots, on a store of the application's."""
    store = "python://?class=journal:Journal"
    async with alone("ledger", Ledger(), store) as group:
        await group.reconfigure(read_lease=0.25)
        await group.execute(Booking(NIGHT, LOOKALIKE), idempotency_key="first")
    async with alone("ledger", SecondLedger(), store) as group:
        await group.upgrade()
        await group.execute(Booking(NIGHT, "second"))
    await back_up("ledger", store=store)


async def purged() -> None:
    """A purged `Machine`, whose first timers and tasks follow its snapshot."""
    async with alone("purged", Shop()) as group:
        await group.execute(Shop.place(1, NIGHT), idempotency_key="before")
        await group.purge()
        await group.execute(Shop.place(2, NIGHT), idempotency_key="after")
        await group.execute(Shop.plan("late", DELAY))
    await back_up("purged")


async def in_memory() -> None:
    """A `KeyValue` group with a lease, which is backed up while it runs."""
    async with alone("memory", KeyValue(), "memory") as group:
        lease = (await group.execute(Grant(DELAY))).result
        await group.execute(Put("early", b"1", lease=lease))
        await group.backup(OUT / "leases-without-snapshot.backup")
        await group.snapshot()
        lease = (await group.execute(Grant(DELAY))).result
        await group.execute(Put("late", b"2", lease=lease))
        await group.backup(OUT / "memory.backup")


async def keys() -> None:
    """A table of 10 idempotency keys that fills up. Each key of the credential `web` adds 1."""
    async with Network(NETWORK) as network:
        builder = network.groups().with_key(key_of("keys")).with_consensus_config(ALONE)
        group = builder.with_state_machine(Counter()).join()
        await group.when().online()
        credential = key_of("keys").issue("web", role="write")
        web = Client(NETWORK, bootstrap=network.addresses, key=credential, machine=Counter())

        async def use(*numbers: int) -> None:
            for number in numbers:
                await web.execute(Counter.Increment(1), idempotency_key=str(number))

        async with web:
            await group.reconfigure(idempotency_period=2 * 86400)
            await use(1, 2)
            await group.snapshot()
            await use(3, 4)
            await group.backup(OUT / "keys-default-count.backup")
            await group.reconfigure(max_idempotency_keys=10)
            await use(5, 6, 7, 8)
            await group.backup(OUT / "keys-beyond-share.backup")
            await use(9, 10)
            await group.snapshot()
            with suppress(Offline):
                await use(11)
            assert await group.query(Counter.Value()) == 10
            await group.backup(OUT / "keys-full.backup")
            await group.snapshot()
            await group.backup(OUT / "keys-in-snapshot.backup")


async def collections() -> None:
    """Five groups in one store. Only two have a snapshot."""
    async with Network(NETWORK, data_dir="collections") as network:
        options: OpenOptions = {"key": key_of("all"), "storage": "sqlite", "consensus": ALONE}
        bookings = Dict.writer(network, "dict", str, Booking, **options)
        numbers = Vec.writer(network, "vec", int, **options)
        texts = Set.writer(network, "set", str, **options)
        cell = Cell.writer(network, "cell", float, **options)
        queue = PriorityQueue.writer(network, "queue", int, str, bytes, **options)
        for each in bookings, numbers, texts, cell, queue:
            await each.when().online()
        await bookings.insert("early", Booking(NIGHT, LOOKALIKE))
        await numbers.extend([1, 2])
        await bookings.group.snapshot()
        await numbers.group.snapshot()
        await bookings.insert("late", Booking(NIGHT, ""))
        await numbers.push_front(0)
        await texts.insert(LOOKALIKE)
        await cell.set(1.5)
        await queue.insert(7, "job", b"work")
    await back_up("collections")


async def older_release() -> None:
    """A `Machine` of mosaik 0.11, whose upgrade to 0.12 was never finished."""
    with tarfile.open("release-0.11.tar.xz") as archive:
        archive.extractall("older", filter="data")
    await back_up("older/background", "release-0.11")


async def main() -> None:
    assert mosaik.__version__ == "0.12.0"
    OUT.mkdir()
    for scene in diary, kiosk, ledger, purged, in_memory, keys, collections, older_release:
        await scene()
    known = await three_members()
    (OUT / "acknowledged.json").write_text(json.dumps({**known, "ended": time.time()}))


if __name__ == "__main__":
    asyncio.run(main())
