"""etcdctl and client libraries log in with a password, where only the server has a certificate."""

import json
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from mosaik import GroupKey
from mosaik.transport.address import HostPort
from tests.etcd.certificates import Authority
from tests.etcd.support import etcd_address, form_voters, with_front
from tests.etcd.tools.programs import CLIENTS, needs, output_of
from tests.support.members import Members, Settings

KEY = GroupKey.generate()
PASSWORD = KEY.issue("app", role="write", prefixes=["app/"]).reveal()

PYTHON_ETCD3 = """
import sys, etcd3, grpc
address, authority, password = sys.argv[1:]
client = etcd3.client(*address.split(":"), ca_cert=authority, user="app", password=password)
events, cancel = client.watch("app/color")
lease = client.lease(60)
client.put("app/color", "red", lease)
print(next(events).value.decode(), lease.refresh()[0].TTL)
cancel()
try:
    client.get("other")
except grpc.RpcError as error:
    print(error.code().name)
"""
PATRONI = """
import sys
from patroni.dcs.etcd import DnsCachingResolver
from patroni.dcs.etcd3 import Etcd3Client, PermissionDenied
address, authority, password = sys.argv[1:]
settings = {"hosts": [f"https://{address}"], "protocol": "https", "ca_cert": authority, "retry_timeout": 30}
client = Etcd3Client({**settings, "username": "app", "password": password}, DnsCachingResolver())
client.put("app/color", "red")
client._token = "lost"  # It must log in again.
print(client.range("app/color", serializable=False)["count"])
try:
    client.range("other")
except PermissionDenied:
    print("denied")
"""
NODE_ETCD3 = """
const [address, authority, password] = process.argv.slice(1);
const client = new (require("etcd3").Etcd3)({
  // grpc-js sends the host as the name of the TLS server, and Node.js refuses an IP address there.
  hosts: `https://${address.replace("127.0.0.1", "localhost")}`,
  credentials: { rootCertificate: require("fs").readFileSync(authority) },
  auth: { username: "app", password },
});
(async () => {
  await client.lock("app/door").do(() => client.put("app/color").value("red"));
  console.log(await client.get("app/color").string());
  await client.get("other").string().catch((error) => console.log(error.constructor.name));
  process.exit();
})();
"""


class Endpoints(NamedTuple):
    addresses: list[str]
    authority: str

    async def run(self, *command: str) -> list[str]:
        arguments = (self.addresses[-1], self.authority, PASSWORD)
        return (await output_of(*command, *arguments, cwd=CLIENTS)).split()


@pytest.fixture
async def endpoints(tmp_path: Path, members: Members) -> Endpoints:
    authority = Authority(tmp_path)
    await form_voters(members, 3, with_front(**authority.server_only()) | Settings(key=KEY))
    return Endpoints([etcd_address(member) for member in members], authority.file)


@pytest.mark.skipif(not CLIENTS.exists(), reason="make test-etcd installs the clients")
@pytest.mark.parametrize(
    ("program", "expected"),
    [(PYTHON_ETCD3, ["red", "60", "PERMISSION_DENIED"]), (PATRONI, ["1", "denied"])],
    ids=["python-etcd3", "patroni"],
)
async def test_python_client_logs_in_and_keeps_to_its_prefix(
    endpoints: Endpoints, program: str, expected: list[str]
) -> None:
    assert await endpoints.run(str(CLIENTS / "bin" / "python"), "-c", program) == expected


@needs("npm")
@pytest.mark.skipif(not (CLIENTS / "node_modules").exists(), reason="make test-etcd installs it")
async def test_node_client_logs_in_and_keeps_to_its_prefix(endpoints: Endpoints) -> None:
    assert await endpoints.run("node", "-e", NODE_ETCD3) == ["red", "EtcdPermissionDeniedError"]


async def test_aetcd_which_has_no_tls_logs_in_on_loopback(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    aetcd: Any = pytest.importorskip("aetcd", reason="pip install aetcd")
    member = await members.start(with_front(), key=KEY)
    async with aetcd.Client(
        *HostPort.parse(etcd_address(member)), username="app", password=PASSWORD
    ) as client:
        await client.put(b"app/color", b"red")
        with pytest.raises(aetcd.ClientError, match="permission denied"):
            await client.get(b"other")


@needs("etcdctl")
async def test_etcdctl_logs_in_and_runs_routine_jobs(endpoints: Endpoints) -> None:
    etcdctl = (
        "etcdctl",
        f"--endpoints={','.join(f'https://{each}' for each in endpoints.addresses)}",
        f"--cacert={endpoints.authority}",
        f"--user=admin:{KEY.issue('admin', role='operator').reveal()}",
        "--dial-timeout=30s",
        "--command-timeout=30s",
    )

    async def run(line: str) -> str:
        return await output_of(*etcdctl, *line.split())

    assert await run("put color red") == "OK\n"
    assert await run("lock door echo inside") == "inside\n"
    for line in ("user list", "role list", "defrag", "alarm disarm", "endpoint health"):
        await run(line)
    first, *others = json.loads(await run("endpoint hashkv --rev=2 -w json"))
    assert [each["HashKV"]["hash"] for each in others] == [first["HashKV"]["hash"]] * 2
    statuses = [each["Status"] for each in json.loads(await run("endpoint status -w json"))]
    target = min({each["header"]["member_id"] for each in statuses} - {statuses[0]["leader"]})
    assert f"to {target:x}" in await run(f"move-leader {target:x}")
