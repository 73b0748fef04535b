"""Three hosts always run tasks in processes, while a release is refused and another is rolled out.

The files of each release are on all hosts for ``MOSAIK_TEST_LEAD`` seconds before the first deploy. Set that
to 60 for a long run.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from mosaik._system.ports import free_ports
from tests.blocking.support import until
from tests.cli.node.host.guide import config_for, wait_until_healthy
from tests.cli.node.host.supervised import TIMEOUT, Host, needs_signals

LEAD: Final = float(os.environ.get("MOSAIK_TEST_LEAD", "0"))
#: Each run enqueues the next, and has one attempt. `importing` imports a module anew in each run.
FIRST: Final = """
import sys, time
from dataclasses import dataclass
from mosaik import Machine, TaskRun, command, query, task

RELEASE = 1

@dataclass
class Invoice:
    total: int
    #FIELD

def settle(run, kind, helper):
    time.sleep(0.1)
    payment = Shop.pay(payer="ann", payee="bob", invoice=Invoice(total=100), code=f"{RELEASE}{helper}")
    run.group.execute(payment, idempotency_key=f"{run.id} {RELEASE}", timeout=600)
    return Shop.begin(kind)

@task(process=True, attempts=1, concurrency=1, timeout=900)
def pooled(run: TaskRun):
    return settle(run, "pooled", RELEASE)

@task(process=True, attempts=1, concurrency=1, timeout=900)
def importing(run: TaskRun):
    sys.modules.pop("helper", None)
    import helper
    return settle(run, "importing", helper.RELEASE)

class Shop(Machine, name="shop", tasks=[pooled, importing]):
    payments: dict[str, int] = {}
    runs: dict[str, int] = {}

    @command
    def begin(self, kind: str) -> None:
        self.runs[kind] = self.runs.get(kind, 0) + 1
        globals()[kind].enqueue()

    @command
    def pay(self, payer: str, payee: str, invoice: Invoice, code: str) -> None:
        line = f"{code}: {payer} pays {payee} {invoice.total} + {getattr(invoice, 'tax', 0)}"
        self.payments[line] = self.payments.get(line, 0) + 1

    @query
    def books(self) -> dict[str, dict[str, int]]:
        return {"payments": self.payments, "runs": self.runs}
"""
SECOND: Final = (
    FIRST.replace("RELEASE = 1", "RELEASE = 2")
    .replace("#FIELD", "tax: int = 0")
    .replace("total=100", "total=100, tax=19")
    .replace("payer: str, payee: str", "payee: str, payer: str")
)
BROKEN: Final = f"import library_that_is_not_installed\n{SECOND}"


def add_release(host: Host, name: str, shop: str, number: int) -> None:
    (directory := host.root / name).mkdir()
    (directory / "shop.py").write_text(shop)
    (directory / "helper.py").write_text(f"RELEASE = {number}")


def link(host: Host, name: str) -> None:
    (host.root / "next").symlink_to(name)
    host.directory = (host.root / "next").replace(host.root / "current")


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[list[Host]]:
    ports, hosts = list(free_ports(3)), list[Host]()
    for number, port in enumerate(ports):
        (root := tmp_path / str(number)).mkdir()
        hosts.append(host := Host(root))
        for name, shop, release in (("1", FIRST, 1), ("2", SECOND, 2), ("broken", BROKEN, 3)):
            add_release(host, name, shop, release)
            config = config_for(root, port, ports)
            (root / name / "mosaik.toml").write_text(f"{config}[clients]\ntimeout = {TIMEOUT}\n")
        link(host, "1")
        host.start()
    yield hosts
    for host in hosts:
        print(host.log)
        with host.process:
            host.process.kill()


def reload(host: Host) -> tuple[int, str]:
    command = [sys.executable, "-m", "mosaik", "reload", "--json"]
    done = subprocess.run(command, cwd=host.directory, capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)["outcome"]


def books(host: Host) -> dict[str, dict[str, int]]:
    found: dict[str, dict[str, int]] = json.loads(
        host.ask("__import__('json').dumps(client.query(Shop.books()))")
    )
    return found


def wait_for_runs(host: Host) -> None:
    before = books(host)["runs"]
    until(lambda: all(books(host)["runs"][it] > before[it] + 2 for it in before), TIMEOUT)


def has_waiting_tasks(host: Host) -> bool:
    return "task_awaits_code" in host.ask("asyncio.run(problems())")


def put_in_place(hosts: list[Host], name: str) -> None:
    for host in hosts:
        link(host, name)
    for host in hosts:
        until(partial(has_waiting_tasks, host), TIMEOUT)
    time.sleep(LEAD)


@needs_signals
@pytest.mark.campaign
def test_refused_and_early_releases_store_no_wrong_value_and_fail_no_task(
    hosts: list[Host],
) -> None:
    first = hosts[0]
    wait_until_healthy(first)
    for kind in ("pooled", "importing"):
        first.ask(f"client.execute(Shop.begin({kind!r}))")
    wait_for_runs(first)

    put_in_place(hosts, "broken")
    assert reload(first) == (1, "refused")
    for host in hosts:
        link(host, "1")
    wait_for_runs(first)

    put_in_place(hosts, "2")
    for host in hosts:
        assert reload(host) == (0, "deployed")
        wait_until_healthy(host)
    wait_for_runs(first)

    print(final := books(first))
    assert {*final["payments"]} == {"11: ann pays bob 100 + 0", "22: ann pays bob 100 + 19"}
    assert not any("failed with" in host.log for host in hosts)
