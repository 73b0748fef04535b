"""An operator's command loads neither a member's code nor the offline tools, which are slow to import."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.machines import KeyValue
from tests.client.settings import OVER_TLS
from tests.support.fakes import KEY
from tests.support.members import Members

#: The replica's runtime and all handlers import `consensus`. Only a `Client` needs `machines`.
UNUSED = {"admin", "consensus", "discovery", "machines", "replica", "services", "storage"}
PROGRAM = """
import sys
from mosaik.cli import main

for line in sys.argv[1:]:
    assert main(line.split()) == 0, line
print(*sys.modules)
"""


def unused_after(*lines: str, directory: Path) -> set[str]:
    """Run commands in a new process, and return those of `UNUSED` that it has loaded."""
    command = [sys.executable, "-c", PROGRAM, *lines]
    done = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, text=True, check=True)
    loaded = done.stdout.splitlines()[-1].split()
    return {name for name in UNUSED if f"mosaik.{name}" in loaded}


@pytest.mark.slow
@pytest.mark.real_time
async def test_status_of_a_running_group_loads_no_server(members: Members, tmp_path: Path) -> None:
    KEY.write_file(tmp_path / "group.key")
    member = await members.add(OVER_TLS)
    await member.start(machine=KeyValue)
    options = f"--network app --bootstrap {member.addresses[0]} --key-file group.key --timeout 60"
    lines = [f"{each} {options}" for each in ("status", "status --wait 60", "member list")]
    assert await asyncio.to_thread(unused_after, *lines, directory=tmp_path) == set()


def test_other_commands_of_an_operator_load_no_server(tmp_path: Path) -> None:
    names = ("key", "leader", "purge", "reload", "snapshot", "task", "timer", "upgrade")
    assert unused_after(*(f"{name} --help" for name in names), directory=tmp_path) == set()


@pytest.mark.slow
def test_defining_a_machine_loads_no_server() -> None:
    program = "import sys, mosaik\nclass It(mosaik.Machine, name='it'): ...\nprint(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert {name for name in UNUSED if f"mosaik.{name}" in loaded} == {"machines"}
