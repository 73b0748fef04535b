"""A host on which `mosaik node` supervises the releases of a small application."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from mosaik import GroupKey
from tests.blocking.support import until
from tests.platforms import needs_posix

TIMEOUT = 120
needs_signals = needs_posix("signals")

#: It has no address.
CONFIG = """
[network]
name = "test"
data_dir = "../data"
[storage]
url = "sqlite"
[clients]
timeout = 100
[consensus]
bootstrap_expect = 1
bootstrap_delay = 0
[group]
key_file = "../group.key"
machine = "shop:Shop"
setup = "boot:configure"
"""
BOOT = """
is_done = False

def configure():
    global is_done
    is_done = True
"""
SHOP = """
import boot
from mosaik import Machine, command

WAS_SET_UP = boot.is_done

class Shop(Machine, name="shop"):
    total: int = 0
    note: str = ""

    @command
    def add(self) -> int:
        assert WAS_SET_UP
        self.total += 1
        return self.total
"""
NEW_SHOP = SHOP.replace("+= 1", "+= 100")
#: Its import lasts for as long as the file `gate` exists.
SLOW_SHOP = f"""{NEW_SHOP}
import pathlib, time
gate = pathlib.Path("../gate")
gate.touch()
while gate.exists():
    time.sleep(0.05)
"""

#: Prints the value of each line of its input. After SIGTERM, it serves until the input ends.
APPLICATION = """
import asyncio, os, signal, subprocess, sys
from mosaik.blocking import Client
from mosaik.client.operator import Operator
from shop import Shop

signals = []
for name in ("SIGHUP", "SIGTERM", "SIGINT", "SIGUSR1"):
    signal.signal(signal.Signals[name], lambda *_, name=name: signals.append(name))
client = Client.from_config(machine=Shop())

def add():
    return client.execute(Shop.add()).result

async def problems():
    async with Operator.from_config() as operator:
        return [each.code for each in (await operator.status()).problems]

for line in sys.stdin:
    print(eval(line), flush=True)
sys.exit(7)
"""


class Host:
    """A directory of releases, and the `mosaik node` that runs in one."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.processes: list[subprocess.Popen[str]] = []
        GroupKey.generate().write_file(root / "group.key")
        (root / "log").touch()
        self.directory = self._write("first", SHOP, CONFIG)

    def _write(self, name: str, shop: str, config: str) -> Path:
        (self.root / name).mkdir()
        for file, text in {"mosaik.toml": config, "boot.py": BOOT, "shop.py": shop}.items():
            (self.root / name / file).write_text(text)
        return self.root / name

    def release(self, name: str, shop: str = SHOP, config: str = CONFIG) -> None:
        (self.root / "next").symlink_to(self._write(name, shop, config))
        self.directory = (self.root / "next").replace(self.root / "current")

    def start(
        self,
        *options: str,
        command: Sequence[str] = (sys.executable, "-c", APPLICATION),
        program: Sequence[str] = ("-m", "mosaik"),
    ) -> None:
        with (self.root / "log").open("a") as log:
            self.process = subprocess.Popen(
                [sys.executable, *program, "node", *options, "--", *command],
                cwd=self.directory,
                env=os.environ | {"PWD": str(self.directory)},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        self.processes.append(self.process)

    @property
    def log(self) -> str:
        return (self.root / "log").read_text()

    @property
    def member(self) -> int:
        return int(re.findall(r"the member is process (\d+)", self.log)[-1])

    def ask(self, expression: str) -> str:
        print(expression, file=self.process.stdin, flush=True)
        assert self.process.stdout is not None
        return str(self.process.stdout.readline().strip())

    def deploy(self) -> str:
        """Send SIGHUP, and return the result that the log tells."""
        results, start = re.compile("code is (unchanged|refused|deployed)"), len(self.log)
        self.process.send_signal(signal.SIGHUP)
        until(lambda: results.search(self.log, start), TIMEOUT)
        return str(results.findall(self.log, start)[0])

    def begin_slow_deploy(self, name: str) -> Path:
        """Return the file whose removal lets the successor finish its import."""
        self.release(name, SLOW_SHOP)
        self.process.send_signal(signal.SIGHUP)
        until((self.root / "gate").exists, TIMEOUT)
        return self.root / "gate"

    def wait_for_signal(self, name: str, count: int = 1) -> None:
        until(lambda: int(self.ask(f"signals.count({name!r})")) >= count, TIMEOUT)

    def finish(self) -> int:
        self.process.communicate(timeout=TIMEOUT)
        return self.process.returncode


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    host = Host(tmp_path)
    yield host
    print(host.log)
    for process in host.processes:
        with process:
            process.kill()
