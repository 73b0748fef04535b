"""Three hosts under load deploy a release as "Run the service on three hosts" says, with its file."""

import json
import sys
from collections.abc import Iterator
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest

from mosaik._system.ports import free_ports
from tests.blocking.support import until
from tests.cli.node.host.guide import config_for, wait_until_healthy
from tests.cli.node.host.supervised import TIMEOUT, Host, needs_signals

SHOP = """
from mosaik import Machine, Table, command

class Shop(Machine, name="shop"):
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 1
        return self.total
"""
NEW_SHOP = SHOP.replace("= 0\n", "= 0\n    seen: Table[int, bool]\n").replace(
    "        return self.total\n",
    "        self.seen[self.total] = True\n        return -self.total\n",
)
#: Two workers call without a retry, and load the new code after SIGHUP. The main thread answers the test.
APPLICATION = """
import runpy, signal, sys, threading, time
from mosaik.blocking import Client

results, errors, slowest = [], [], [0.0]
code, is_done = runpy.run_path("shop.py")["Shop"], False

def reload(*_):
    global code
    code = runpy.run_path("../current/shop.py")["Shop"]

def work():
    while not is_done:
        Shop = code
        with Client.from_config(machine=Shop()) as client:
            while Shop is code and not is_done:
                started = time.monotonic()
                try:
                    results.append(client.execute(Shop.add()).result)
                except Exception as error:
                    errors.append(repr(error))
                slowest[0] = max(slowest[0], time.monotonic() - started)
                time.sleep(0.01)

def start():
    for each in workers:
        each.start()

def stop():
    global is_done
    is_done = True
    for each in workers:
        each.join()
    return errors

signal.signal(signal.SIGHUP, reload)
workers = [threading.Thread(target=work, daemon=True) for _ in range(2)]
for line in sys.stdin:
    print(eval(line), flush=True)
"""


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[dict[int, Host]]:
    """Three started hosts, by their ports."""
    ports, hosts = list(free_ports(3)), dict[int, Host]()
    for number, port in enumerate(ports):
        (root := tmp_path / str(number)).mkdir()
        host = hosts[port] = Host(root)
        host.release("old", SHOP, config_for(root, port, ports))
        host.start(command=[sys.executable, "-c", APPLICATION])
    yield hosts
    for host in hosts.values():
        print(host.log)
        with host.process:
            host.process.kill()


def wait_for_more_calls(host: Host) -> None:
    count = int(host.ask("len(results)")) + 20
    until(lambda: int(host.ask("len(results) + len(errors)")) >= count, TIMEOUT)


@needs_signals
@pytest.mark.campaign
@pytest.mark.parametrize("order", ["".join(each) for each in permutations("Lab")])
def test_deploy_of_a_table_that_a_command_writes_fails_no_call(
    hosts: dict[int, Host], order: str
) -> None:
    """``L`` is the host that leads at the start."""
    members: list[dict[str, Any]] = wait_until_healthy(next(iter(hosts.values())))["members"]
    members.sort(key=lambda each: not each["is_leader"])
    ports = (int(each["addresses"][0].rpartition(":")[2]) for each in members)
    by_role = dict(zip("Lab", ports, strict=True))
    for host in hosts.values():
        host.ask("start()")
    for port in map(by_role.__getitem__, order):
        host = hosts[port]
        wait_for_more_calls(host)
        host.release("new", NEW_SHOP, config_for(host.root, port, list(hosts)))
        assert host.deploy() == "deployed"
        wait_until_healthy(host)
    for host in hosts.values():
        wait_for_more_calls(host)
    assert [host.ask("stop()") for host in hosts.values()] == ["[]"] * 3
    results: list[int] = [
        each for host in hosts.values() for each in json.loads(host.ask("results"))
    ]
    assert sorted(map(abs, results)) == list(range(1, len(results) + 1))
    assert min(results) == -len(results), "the new code has not run"
    slowest = max(float(host.ask("slowest[0]")) for host in hosts.values())
    print(f"order {order}: {len(results)} calls, none failed, the slowest took {slowest:.1f} s")
