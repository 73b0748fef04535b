"""``mosaik lock``, ``cluster up`` and the watches as real processes, with real signals."""

import asyncio
import json
import os
import re
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from urllib.request import urlopen

import pytest

from mosaik.cli import main
from mosaik.coordination import KV, Lock
from mosaik.machines import KeyValue
from tests.client.settings import OVER_TLS
from tests.support.fakes import KEY
from tests.support.members import AnyGroup, Members
from tests.waiting import until

pytestmark = pytest.mark.slow

#: A command with two children, which prints the three ids. All ignore SIGTERM. The second child has
#: a process group of its own, as a command under `timeout` has.
STUBBORN = (
    "bash",
    "-c",
    "trap '' TERM; sleep 60 & first=$!; set -m; sleep 60 >&- 2>&- & echo $$ $first $!; wait",
)


@pytest.fixture
async def group(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, members: Members) -> AnyGroup:
    """Run a member, and name it in the environment."""
    KEY.write_file(tmp_path / "group.key")
    member = await members.add(OVER_TLS)
    monkeypatch.setenv("MOSAIK_NETWORK__NAME", "app")
    monkeypatch.setenv("MOSAIK_NETWORK__BOOTSTRAP", member.addresses[0])
    monkeypatch.setenv("MOSAIK_GROUP__KEY_FILE", str(tmp_path / "group.key"))
    return await member.start(machine=KeyValue)


@asynccontextmanager
async def mosaik(*arguments: str) -> AsyncGenerator[Process]:
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "mosaik", *arguments, stdin=PIPE, stdout=PIPE, stderr=PIPE
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


async def read_line(process: Process) -> str:
    assert process.stdout is not None
    line = await process.stdout.readline()
    assert line, await process.communicate()
    return line.decode().rstrip("\n")


def is_running(pid: str) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


async def test_lock_passes_token_input_signal_and_status_and_then_releases(group: AnyGroup) -> None:
    lock = Lock(group, "job")
    script = (
        "trap 'exit 42' TERM; read word; sleep 600 & "
        "echo $MOSAIK_LOCK_NAME $MOSAIK_LOCK_TOKEN $word $!; wait"
    )
    async with mosaik("lock", "job", "--", "sh", "-c", script) as process:
        assert process.stdin is not None
        process.stdin.write(b"hello\n")
        name, token, word, child = (await read_line(process)).split()
        holder = (await lock.state()).holder
        assert holder is not None
        assert (name, int(token), word) == ("job", holder.token, "hello")
        assert await asyncio.to_thread(main, ["lock", "job", "--wait", "0", "--", "true"]) == 75
        process.terminate()
        assert await process.wait() == 42
    await until(lambda: not is_running(child))
    async with mosaik("lock", "job", "--wait", "0", "--", "/no/such/program") as process:
        assert await process.wait() == 127
    assert (await lock.state()).holder is None


async def test_command_that_exits_leaves_no_child_without_the_lock(group: AnyGroup) -> None:
    async with mosaik(
        "lock", "job", "--", "sh", "-c", "sleep 600 & echo $!; kill -9 $$"
    ) as process:
        child = await read_line(process)
        await until(lambda: not is_running(child))
        assert await process.wait() == 128 + signal.SIGKILL


async def test_lost_lock_kills_the_command_and_its_children(group: AnyGroup) -> None:
    async with mosaik("lock", "job", "--ttl", "3", "--timeout", "5", "--", *STUBBORN) as process:
        pids = (await read_line(process)).split()
        await group.close()
        await until(lambda: not any(map(is_running, pids)))
        _, error = await process.communicate()
    assert process.returncode == 76
    assert b"the lock 'job' was lost" in error


async def test_killed_lock_process_takes_the_command_with_it(group: AnyGroup) -> None:
    async with mosaik("lock", "job", "--", *STUBBORN) as process:
        pids = (await read_line(process)).split()
        process.kill()
        await until(lambda: not any(map(is_running, pids)))


async def test_kv_watch_prints_each_change_until_interrupted(group: AnyGroup) -> None:
    store = KV(group)
    revision = await store.put("a/1", b"one")
    async with mosaik("kv", "watch", "--prefix", "a/", "--since", "0") as process:
        assert await read_line(process) == f"{revision}\tput\ta/1\tone"
        await store.put("b", b"other")
        await store.delete("a/1")
        assert await read_line(process) == f"{revision + 2}\tdelete\ta/1"
        process.terminate()
        assert await process.wait() == 130


async def test_cluster_up_serves_the_commands_and_cleans_up(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async def run(*arguments: str) -> int:
        return await asyncio.to_thread(main, [*arguments, "--config", str(config)])

    async with mosaik("cluster", "up", "--etcd") as up:
        lines = [await read_line(up)]
        while "Ctrl-C" not in lines[-1]:
            lines.append(await read_line(up))
        text = "\n".join(lines)
        config = Path(re.findall(r"export MOSAIK_CONFIG=(\S+)", text)[0])
        nodes = [line.split() for line in lines if line.startswith("node")]
        assert len(nodes) == 3
        logs = Path(re.findall(r"Logs: +(\S+)", text)[0])
        assert len(list(logs.parent.glob(logs.name))) == 3
        dashboard = re.findall(r"Dashboard: (\S+)", text)[0]
        with await asyncio.to_thread(urlopen, dashboard) as page:
            assert page.headers.get_content_type() == "text/html"
        assert await run("kv", "put", "greeting", "hello") == 0
        endpoints = re.findall(r"export ETCDCTL_ENDPOINTS=(\S+)", text)[0].split(",")
        assert len(endpoints) == 3
        url, key = f"http://{endpoints[0]}/v3/kv/range", b'{"key": "Z3JlZXRpbmc="}'
        with await asyncio.to_thread(urlopen, url, key) as reply:
            assert json.load(reply)["kvs"][0]["value"] == "aGVsbG8="
        url = f"http://{endpoints[0]}/v3/cluster/member/list"
        with await asyncio.to_thread(urlopen, url, b"{}") as reply:
            assert "node1" in [each.get("name") for each in json.load(reply)["members"]]

        async with mosaik("status", "--watch", "--json", "--config", str(config)) as watch:
            assert json.loads(await read_line(watch))["has_quorum"]
            for node in nodes[1:]:
                os.kill(int(node[3]), signal.SIGKILL)
            while json.loads(await read_line(watch))["has_quorum"]:
                pass
        assert await run("status") == 1
        assert "NO QUORUM" in capsys.readouterr().out
        assert await run("member", "inspect", nodes[0][4]) == 1
        assert "critical:" in capsys.readouterr().out
        up.terminate()
        assert await up.wait() == 0
    assert not config.parent.exists()
    assert not any(is_running(node[3]) for node in nodes)
