"""Helpers for the tests of the monitoring endpoint."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Unpack

import httpx

from mosaik import ConsensusConfig, GroupKey, Machine, Network, command
from mosaik.machines import string_map
from tests.support.fakes import FAST
from tests.support.members import AnyGroup, Settings

ALONE = ConsensusConfig(bootstrap_delay=0.01, election_timeout=0.4, heartbeat_interval=0.1)
#: A group that waits for two more nodes, and so never has a leader.
WAITING = ConsensusConfig(bootstrap_expect=3)
#: A sole voter without files on a real network, which has a monitor.
MONITORED = Settings(network={}, directory=None, storage="memory", consensus=FAST)


class Vault(Machine, name="vault"):
    items: dict[str, str] = {}
    newest: str = ""

    @command
    def store(self, key: str, length: int) -> None:
        self.newest = key
        self.items[key] = "secret".ljust(length)
        if not length:
            del self.items[key]


def new_group_on(node: Network, **changes: Unpack[Settings]) -> Settings:
    """Return the settings of one more group on a node, in the node's default store."""
    key = GroupKey.generate()
    return Settings(host=node, key=key, machine=string_map, storage=None, consensus=ALONE) | changes


def http_client(url: str, **options: Any) -> httpx.AsyncClient:
    # Without verify=False, each client spends 20 ms on loading certificates.
    return httpx.AsyncClient(base_url=url, trust_env=False, verify=False, timeout=30, **options)


@asynccontextmanager
async def served_node(**options: Any) -> AsyncGenerator[tuple[Network, httpx.AsyncClient]]:
    """Yield a node with a monitoring endpoint, and a client of that endpoint."""
    async with (
        Network("test", monitoring="127.0.0.1:0", **options) as network,
        http_client(f"http://{network.monitoring_address}") as http,
    ):
        yield network, http


@asynccontextmanager
async def configured_node(
    directory: Path, *names: str
) -> AsyncGenerator[tuple[Network, dict[str, AnyGroup]]]:
    """Yield a monitored sole voter of configured groups, and those groups, joined in this order."""
    text = '[network]\nname = "test"\n[consensus]\nbootstrap_expect = 1\nbootstrap_delay = 0.01\n'
    for name in names:
        GroupKey.generate().write_file(directory / f"{name}.key")
        section = "group" if name == "default" else f"groups.{name}"
        text += f'[{section}]\nkey_file = "{name}.key"\n'
    path = directory / "mosaik.toml"
    path.write_text(text)
    async with Network.from_config(
        path, data_dir=directory / "data", listen="127.0.0.1:0", monitoring="127.0.0.1:0"
    ) as network:
        groups = {name: network.join(name) for name in names}
        await asyncio.gather(*(each.when().online() for each in groups.values()))
        yield network, groups


async def get_until(http: httpx.AsyncClient, path: str, status: int, text: str = "") -> str:
    """Repeat a request until its response has a status and contains a text. Reports are cached."""
    async with asyncio.timeout(30):
        while (response := await http.get(path)).status_code != status or text not in response.text:
            await asyncio.sleep(0.05)
    return response.text
