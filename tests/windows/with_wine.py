"""A group with members on Linux and under Wine. `make test-windows` runs this file on Linux."""

import shlex
from pathlib import Path

import pytest

from mosaik.client.operator import Operator
from mosaik.machines import Counter
from mosaik.testing import (
    AcknowledgedCommand,
    Cluster,
    Process,
    assert_nothing_lost,
    assert_replicas_agree,
    free_ports,
)
from tests.windows.wine import ENVIRONMENT, INTERPRETER, PYTHON

pytestmark = pytest.mark.real_time


def wine_process(log: Path, *arguments: str) -> Process:
    """Return Windows' Python, without the launcher that would take the kill in its place."""
    # Standard error must be a pipe too.
    command = ["bash", "-c", f"exec {shlex.join([*INTERPRETER, *arguments])} 2> >(cat >&2)"]
    return Process(
        command, log=log, environ=ENVIRONMENT | {"__PYVENV_LAUNCHER__": f"Z:{PYTHON[1]}"}
    )


async def test_mixed_group_loses_nothing_through_ten_kills(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, machine="mosaik.machines:Counter")
    windows, *linux = cluster.nodes
    node = [
        "-m",
        "mosaik",
        "node",
        "--config",
        f"Z:{tmp_path}/node-1.toml",
        "--events",
        "--control",
    ]
    vars(windows)["process"] = wine_process(tmp_path / "node-1.log", *node)
    group = [cluster.network, f"Z:{tmp_path}/group.key", *cluster.addresses]
    writer = wine_process(tmp_path / "writer.log", "-m", "tests.windows.writer", *group)

    async def more_writes() -> None:
        await writer.wait_for_event("win32", after=len(writer.events) + 20, timeout=120)

    operator = Operator(cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=60)
    async with cluster, operator:
        await writer.start()
        try:
            await more_writes()
            # While a Linux member is down, every write needs the Windows member.
            for kill in range(10):
                victim = windows if kill % 2 else linux[kill // 2 % 2]
                await operator.transfer_leadership(str(victim.peer))
                await victim.wait_leader()
                await more_writes()
                await victim.kill()
                await more_writes()
                if victim is windows:
                    # Wine's server keeps the port of a process that was killed while it polled it.
                    windows.settings["network"]["listen"] = f"127.0.0.1:{free_ports(1)[0]}"
                await victim.start(timeout=120)
                await victim.wait_online()
        finally:
            await writer.kill()
        await assert_replicas_agree(cluster)
        await cluster.stop()
        (windows.data_dir / "key").chmod(0o600)  # Wine maps its access control list to 0750.
        logs = await cluster.read_logs(Counter().command_type)
    counts = [each["count"] for each in writer.events]
    assert counts == list(range(1, len(counts) + 1))
    acknowledged = [
        AcknowledgedCommand(each["index"], Counter.Increment(1)) for each in writer.events
    ]
    assert_nothing_lost(acknowledged, logs)
    print(f"\n10 leaders killed; all 3 logs hold the {len(counts)} acknowledged writes")
