"""Witness reads under `mosaik node -- COMMAND`, beside two members in the test's own process."""

import asyncio
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from mosaik import Group, GroupKey, Network
from mosaik.config import Config
from mosaik.machines import Counter
from tests.cli.node.host.supervised import TIMEOUT, Host, host
from tests.platforms import needs_linux
from tests.support.probes import counters_of
from tests.waiting import until

__all__ = ["host"]

CONFIG = """
network = {{ name = "test", data_dir = "../data", bootstrap = {bootstrap} }}
storage = {{ url = "sqlite" }}
clients = {{ timeout = 100 }}
consensus = {{ bootstrap_expect = 2, bootstrap_delay = 0, election_timeout = 5 }}
group = {{ key_file = "../group.key", machine = "shop:Counter" }}
"""
MACHINE = "from mosaik.machines import Counter\n"
APPLICATION = """
import signal, sys
from mosaik.blocking import Client
from mosaik.client.parent_node import parent_witness_files
from mosaik.machines import Counter

signal.signal(signal.SIGHUP, signal.SIG_IGN)
client = Client.from_config(machine=Counter())
for line in sys.stdin:
    print(eval(line), flush=True)
"""


@pytest.mark.slow
@pytest.mark.real_time
@needs_linux("record locks")
async def test_worker_has_a_witness_before_and_after_a_deploy(host: Host, tmp_path: Path) -> None:
    """The two members do without the harness, because they need the same configuration as the node."""
    key = GroupKey.from_file(tmp_path / "group.key")
    async with AsyncExitStack() as stack:
        addresses, groups = list[str](), list[Group[Any, Any, Any]]()
        for name in "ab":
            (tmp_path / f"{name}.toml").write_text(CONFIG.format(bootstrap=addresses))
            config = Config.load(tmp_path / f"{name}.toml")
            network = await stack.enter_async_context(
                Network(config=config, data_dir=tmp_path / name)
            )
            groups.append(network.groups().with_key(key).with_state_machine(Counter()).join())
            addresses += network.addresses
        await until(lambda: any(group.is_leader for group in groups), TIMEOUT)
        leader = next(group for group in groups if group.is_leader)
        host.release("one", MACHINE, CONFIG.format(bootstrap=addresses))
        host.start(command=[sys.executable, "-c", APPLICATION])

        async def ask(expression: str) -> str:
            return await asyncio.to_thread(host.ask, expression)

        async def read_until_witnessed() -> None:
            counters = counters_of(leader)
            before = counters.queries_witnessed
            async with asyncio.timeout(TIMEOUT):
                while counters.queries_witnessed == before:
                    written = await leader.execute(Counter.Increment(1))
                    assert await ask("client.query(Counter.Value())") == str(written.result)
                    await asyncio.sleep(0.05)

        await read_until_witnessed()

        host.release("two", MACHINE + "# changed\n", CONFIG.format(bootstrap=addresses))
        assert await asyncio.to_thread(host.deploy) == "deployed"
        await read_until_witnessed()

        directory = Path(await ask("parent_witness_files().path"))
        assert await asyncio.to_thread(host.finish) == 0
        assert not await asyncio.to_thread(directory.exists)
