"""`KeyValue` through `KV`, etcd's protocol and the command line. It and etcd are one server each."""

import asyncio
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from bench.features.programs import free_addresses, mosaik_node, python, run, serving
from bench.features.row import Row, Rows, require, same
from bench.groups.on_etcd import start_member
from bench.groups.system import Route
from bench.processes import NotRun
from mosaik import Client
from mosaik.coordination import KV, Lock
from mosaik.machines import KeyValue

_VALUE: Final = b"v" * 100


async def _put(put: Any, key: Callable[[str], object], prefix: str, count: int) -> None:
    await asyncio.gather(*(put(key(f"{prefix}/{number}"), _VALUE) for number in range(count)))


async def _values(client: Any, prefix: str) -> list[bytes]:
    return [item.value for item in await client.get_prefix(f"{prefix}/".encode())]


async def _hold(lock: Any) -> bool:
    async with lock:
        return True


async def rows() -> Rows:
    aetcd = require("aetcd")
    if not (shutil.which("etcd") and shutil.which("etcdctl")):
        raise NotRun("etcd or etcdctl is not installed (Debian: etcd-server, etcd-client)")
    ours, theirs, peer = free_addresses(3)
    routes = Route(peer, peer), Route(theirs, theirs)
    async with (
        serving(await start_member(Path(), "etcd", *routes, f"etcd=http://{peer}"), theirs),
        mosaik_node("mosaik.machines:KeyValue", "--etcd", ours),
        Client.from_config("mosaik.toml", machine=KeyValue()) as client,
        aetcd.Client(*ours.split(":")) as port,
        aetcd.Client(*theirs.split(":")) as etcd,
    ):
        kv = KV(client)
        await _put(kv.put, str, "item", 500)
        await _put(etcd.put, str.encode, "item", 500)

        async def agree(prefix: str, *_: object) -> bool:
            return same(await _values(port, prefix), await _values(etcd, prefix))

        async def items() -> list[bytes]:
            return [item.value async for item in kv.items("item/")]

        for size in 1, 500:
            for name, put, key in (
                (f"put-{size}", kv.put, str),
                (f"port-put-{size}", port.put, str.encode),
            ):
                baseline = partial(_put, etcd.put, str.encode, name, size)
                yield Row(
                    name,
                    partial(_put, put, key, name, size),
                    baseline,
                    "etcd",
                    partial(agree, name),
                )
        listing = partial(_values, etcd, "item")
        yield Row("items-500", items, listing, "etcd")
        yield Row("port-range-500", partial(_values, port, "item"), listing, "etcd")
        yield Row("lock", lambda: _hold(Lock(client, "a")), lambda: _hold(etcd.lock(b"a")), "etcd")
        yield Row(
            "cli-get",
            lambda: python("-m", "mosaik", "kv", "get", "item/7").count(_VALUE.decode()),
            lambda: run("etcdctl", "--endpoints", theirs, "get", "item/7").count(_VALUE.decode()),
            "etcdctl",
        )
