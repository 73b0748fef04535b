"""kube-apiserver keeps its objects in three members, and loses none when their leader is killed."""

import json
import secrets
from pathlib import Path
from typing import Any

import httpx
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from mosaik.testing import Cluster, free_ports
from tests.etcd.servers import address_of, mosaik_members
from tests.etcd.tools.programs import eventually, needs, running

pytestmark = [needs("kube-apiserver"), pytest.mark.timeout(600)]

SECRETS = "/api/v1/namespaces/kube-public/secrets"


def prepare(directory: Path, cluster: Cluster, port: int, token: str) -> list[str]:
    """Write the files that the API server needs, and return its options."""
    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    (directory / "accounts.pem").write_bytes(key)
    (directory / "users.csv").write_text(f"{token},tester,tester,system:masters\n")
    options = {
        "etcd-servers": ",".join(f"http://{address_of(node)}" for node in cluster),
        # Its cache would answer most reads and all watches.
        "watch-cache": "false",
        "bind-address": "127.0.0.1",
        "secure-port": port,
        "advertise-address": "198.51.100.1",
        "cert-dir": "certificates",
        "token-auth-file": "users.csv",
        "service-account-issuer": "tests",
        "service-account-key-file": "accounts.pem",
        "service-account-signing-key-file": "accounts.pem",
    }
    return [f"--{name}={value}" for name, value in options.items()]


async def test_api_server_pages_and_watches_across_a_leader_kill(tmp_path: Path) -> None:
    (port,), token = free_ports(1), secrets.token_hex()
    async with (
        mosaik_members(tmp_path / "group", 3) as cluster,
        running(tmp_path / "api.log", "kube-apiserver", *prepare(tmp_path, cluster, port, token)),
        httpx.AsyncClient(
            base_url=f"https://127.0.0.1:{port}",
            headers={"Authorization": f"Bearer {token}"},
            verify=False,
            trust_env=False,
            timeout=60,
        ) as api,
    ):

        async def exists(path: str) -> bool:
            return (await api.get(path)).is_success

        async def create(name: str) -> Any:
            reply = await api.post(SECRETS, json={"metadata": {"name": name}})
            return reply.raise_for_status().json()

        await eventually(lambda: exists("/api/v1/namespaces/kube-public"), within=300)
        first, *_ = [await create(name) for name in "abcd"]
        page = (await api.get(SECRETS, params={"limit": 2})).json()["metadata"]

        await (await cluster.leader()).kill()
        await cluster.leader()
        await eventually(lambda: exists(f"{SECRETS}/d"))
        (await api.delete(f"{SECRETS}/c")).raise_for_status()
        await create("e")
        changed = first | {"stringData": {"password": "new"}}
        updates = [await api.put(f"{SECRETS}/a", json=changed) for _ in range(2)]
        assert [each.status_code for each in updates] == [200, 409]

        rest = (await api.get(SECRETS, params={"continue": page["continue"]})).json()
        assert [each["metadata"]["name"] for each in rest["items"]] == ["c", "d"]
        since = {"watch": "true", "resourceVersion": page["resourceVersion"], "timeoutSeconds": 5}
        events = map(json.loads, (await api.get(SECRETS, params=since)).text.splitlines())
        seen = [(each["type"], each["object"]["metadata"]["name"]) for each in events]
        assert seen == [("DELETED", "c"), ("ADDED", "e"), ("MODIFIED", "a")]
