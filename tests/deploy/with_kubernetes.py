"""A real kube-apiserver accepts the manifest. `make test-release` runs this file."""

import secrets
from pathlib import Path
from typing import Any

import httpx
import pytest
import yaml

from mosaik.testing import free_ports
from tests.deploy.hosts import DEPLOY
from tests.etcd.servers import mosaik_members
from tests.etcd.tools.programs import eventually, needs, running
from tests.etcd.tools.with_kubernetes import prepare

pytestmark = [needs("kube-apiserver"), pytest.mark.timeout(600)]


async def test_api_server_accepts_the_manifest_without_a_warning(tmp_path: Path) -> None:
    (port,), token = free_ports(1), secrets.token_hex()
    async with (
        mosaik_members(tmp_path / "group", 1) as cluster,
        running(tmp_path / "api.log", "kube-apiserver", *prepare(tmp_path, cluster, port, token)),
        httpx.AsyncClient(
            base_url=f"https://127.0.0.1:{port}",
            headers={"Authorization": f"Bearer {token}"},
            verify=False,
            trust_env=False,
            timeout=60,
        ) as api,
    ):

        async def is_ready() -> bool:
            return (await api.get("/readyz")).is_success

        async def create(document: Any) -> httpx.Response:
            version, kind = document["apiVersion"], document["kind"].lower()
            plural = f"{kind[:-1]}ies" if kind.endswith("y") else f"{kind}s"
            path = f"/{'apis' if '/' in version else 'api'}/{version}/namespaces/test/{plural}"
            return await api.post(path, json=document, params={"fieldValidation": "Strict"})

        await eventually(is_ready, within=300)
        print("Kubernetes", (await api.get("/version")).json()["gitVersion"])
        labels = {"pod-security.kubernetes.io/warn": "restricted"}
        namespace = {"metadata": {"name": "test", "labels": labels}}
        (await api.post("/api/v1/namespaces", json=namespace)).raise_for_status()

        documents = list(yaml.safe_load_all((DEPLOY / "kubernetes" / "mosaik.yaml").read_text()))
        for document in documents:
            reply = await create(document)
            assert (reply.status_code, reply.headers.get("Warning")) == (201, None), reply.text

        # The server does notice a weaker security context, and a misspelt field.
        (members,) = (each for each in documents if each["kind"] == "StatefulSet")
        members["metadata"]["name"] = "other"
        members["spec"]["template"]["spec"]["securityContext"]["runAsNonRoot"] = False
        assert "runAsNonRoot" in (await create(members)).headers["Warning"]
        members["spec"]["replica"] = 3
        assert "unknown field" in (await create(members)).text
