"""``mosaik kv import`` from the installed etcd into real processes."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.coordination import KV
from mosaik.machines import KeyValue
from mosaik.machines.key_value import KeyValueRejected
from mosaik.testing import Cluster, free_ports
from tests.etcd.certificates import Authority
from tests.etcd.servers import address_of, config_of, mosaik_members, real_etcd
from tests.etcd.support import connect
from tests.etcd.tools.programs import needs, output_of, running

pytestmark = [needs("etcd"), needs("etcdctl"), pytest.mark.timeout(600)]


def command(cluster: Cluster, url: str, *options: str) -> list[str]:
    arguments = [f"--config={config_of(cluster)}", f"--from-etcd={url}", "--timeout=60", "--json"]
    return [sys.executable, "-m", "mosaik", "kv", "import", *arguments, *options]


async def failure_of(arguments: list[str], status: int) -> str:
    done = await asyncio.to_thread(
        lambda: subprocess.run(arguments, capture_output=True, text=True)
    )
    assert done.returncode == status, done.stderr
    print(done.stderr)
    return done.stderr


async def test_import_is_exact_after_kills_of_the_importer_and_the_leader(tmp_path: Path) -> None:
    async with (
        real_etcd(tmp_path / "etcd") as address,
        connect(address) as etcd,
        mosaik_members(tmp_path / "group", 3) as cluster,
        cluster.client(machine=KeyValue(), timeout=60) as client,
    ):
        store, arguments = KV(client), command(cluster, address)
        await etcd.call("LeaseGrant", ID=7, TTL=900)
        for high in range(256):
            puts = [{"request_put": {"key": bytes([high, low]), "lease": 7}} for low in range(100)]
            await etcd.call("Txn", success=puts)
        for low in range(25):  # Together, they exceed the limit of a reply.
            await etcd.call("Put", key=bytes([200, low]), value=bytes(1_500_000))
        await etcd.call("Put", key=b"long" * 1250)
        assert "'longlong" in await failure_of(arguments, 1)
        assert await store.count() == 0
        await etcd.call("DeleteRange", key=b"long" * 1250)

        async def wait_for_keys(counts: range) -> None:
            while (await store.usage()).keys not in counts:
                await asyncio.sleep(0.005)

        async with running(tmp_path / "killed.log", *arguments):
            await wait_for_keys(range(20_001, 30_000))
        await cluster.kill()
        await cluster.start()
        with pytest.raises(KeyValueRejected, match="unfinished"):
            await store.count()

        leader = await cluster.leader()
        repeat = asyncio.create_task(output_of(*arguments))
        await wait_for_keys(range(1, 20_001))
        await leader.kill()
        assert json.loads(await repeat)["keys"] == 25_600
        async with connect(address_of(await cluster.leader())) as front:
            ours, theirs = [await each.call("LeaseTimeToLive", ID=7) for each in (front, etcd)]
            assert theirs.TTL - 1 <= ours.TTL <= theirs.TTL + 5
            assert ours.grantedTTL == 900
            ours, theirs = [
                await it.call("Range", key=b"\0", range_end=b"\0") for it in (front, etcd)
            ]
            is_equal = ours.kvs == theirs.kvs  # pytest would print them.
            assert is_equal
            assert ours.header.revision == theirs.header.revision
        assert "not empty" in await failure_of(arguments, 1)


async def test_operator_imports_with_a_certificate_or_a_password(tmp_path: Path) -> None:
    authority, url = Authority(tmp_path), f"https://127.0.0.1:{free_ports(1)[0]}"
    server = authority.issue("server")
    options = [f"--cert-file={server}", f"--key-file={server}", "--client-cert-auth"]
    options.append(f"--trusted-ca-file={authority.file}")

    def tls(name: str) -> list[str]:
        file = authority.issue(name)
        return [f"--etcd-cacert={authority.file}", f"--etcd-cert={file}", f"--etcd-key={file}"]

    async with (
        real_etcd(tmp_path / "etcd", *options, second_url=url) as address,
        mosaik_members(tmp_path / "group", 1) as cluster,
        cluster.client(machine=KeyValue(), timeout=60) as client,
    ):

        async def role(name: str) -> str:
            file = tmp_path / f"{name}.key"
            issue = ("key", "issue", name, f"--role={name}", f"--output={file}")
            await output_of(
                sys.executable, "-m", "mosaik", *issue, f"--config={config_of(cluster)}"
            )
            return f"--key-file={file}"

        for line in ("put a 1", "user add root:secret", "auth enable"):
            await output_of("etcdctl", f"--endpoints={address}", *line.split())
        assert "--etcd-cacert" in await failure_of(command(cluster, url), 3)
        assert "--etcd-user" in await failure_of(command(cluster, url, *tls("nobody")), 4)
        assert "password" in await failure_of(command(cluster, address, "--etcd-user=root:no"), 4)
        as_writer = command(cluster, url, *tls("root"), await role("write"))
        assert "operator" in await failure_of(as_writer, 4)
        operator = await role("operator")
        for login in (tls("root"), [*tls("nobody"), "--etcd-user=root:secret"]):
            await output_of(*command(cluster, url, operator, *login))
            assert await KV(client).delete("a")
