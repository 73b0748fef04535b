"""The routes of the monitoring endpoint, on its own port and mounted in an application."""

import asyncio
import base64
import re
import sys
import threading
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx
import pytest
from fastapi import FastAPI
from msgspec.structs import replace

from mosaik import ConsensusConfig, GroupKey, Machine, Network, blocking, command
from mosaik.config import Config, StorageSection
from mosaik.consensus.membership import reconfigure
from mosaik.errors import CommandFailed, ConfigError, GroupError
from mosaik.machines import ApplyContext, Map, string_map
from mosaik.monitoring import app
from mosaik.monitoring.monitor import Monitor, NodeStatus
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import SecretKey
from mosaik.replica.bonds.statuses import PeerStatuses
from mosaik.storage.url import StorageURL
from mosaik.tickets import Es256SigningKey, JwtTicketBuilder
from tests.monitoring.endpoint import (
    ALONE,
    WAITING,
    configured_node,
    get_until,
    http_client,
    new_group_on,
    served_node,
)
from tests.storage.backends.sql.servers import KINDS, ServerUnderTest, find_or_skip
from tests.support.members import Members, Settings
from tests.support.probes import mesh_of

REPORTS = ("/healthz", "/readyz", "/status", "/metrics", "/dashboard/data")


async def test_endpoint_is_off_by_default() -> None:
    async with Network("test") as network:
        assert network.monitoring_address is None
        assert "mosaik monitoring" not in [thread.name for thread in threading.enumerate()]


@pytest.mark.slow
async def test_environment_turns_the_endpoint_on() -> None:
    config = Config.load(environ={"MOSAIK_MONITORING__LISTEN": "127.0.0.1:0"})
    async with (
        Network("test", config=config) as network,
        http_client(f"http://{network.monitoring_address}") as http,
    ):
        assert (await http.get("/healthz")).text == "ok\n"


def test_blocking_network_serves_the_endpoint() -> None:
    with blocking.Network("test", monitoring="127.0.0.1:0") as network:
        url = f"http://{network.monitoring_address}/status"
        assert httpx.get(url, trust_env=False).json()["peer"] == network.peer.hex()


def test_malformed_monitoring_address_raises_config_error() -> None:
    with pytest.raises(ConfigError, match="write HOST:PORT"):
        Network("test", monitoring="9100")


async def test_missing_extra_raises_config_error_with_the_remedy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "uvicorn", None)
    monkeypatch.delitem(sys.modules, "mosaik.monitoring.server", raising=False)
    with pytest.raises(ConfigError, match=r"needs uvicorn; .* 'mosaik-raft\[monitoring\]'"):
        await Network("test", monitoring="127.0.0.1:0").start()


async def test_node_without_groups_is_alive_but_not_ready() -> None:
    async with served_node() as (_, http):
        assert (await http.get("/healthz")).status_code == 200
        await get_until(http, "/readyz", 503, "has joined no group")
        assert (await http.get("/status")).json()["groups"] == []
        assert (await http.get("/dashboard/data")).json()["groups"] == []
        assert (await http.get("/metrics")).status_code == 200


async def test_online_group_appears_in_status_and_metrics(members: Members) -> None:
    async with served_node() as (network, http):
        await members.start(new_group_on(network))
        assert (await http.get("/readyz")).text == "ok\n"
        (report,) = (await http.get("/status")).json()["groups"]
        assert (report["role"], report["leader"]) == ("leader", network.peer.hex())
        metrics = await http.get("/metrics")
        assert metrics.headers["content-type"].startswith("text/plain; version=0.0.4")
        assert re.search(r"^mosaik_\w*term\{.*\} 1", metrics.text, re.MULTILINE)


async def test_group_without_a_leader_fails_readiness_but_not_liveness(members: Members) -> None:
    async with served_node() as (network, http):
        for consensus in (ALONE, WAITING):
            await members.join(new_group_on(network, consensus=consensus))
        online, waiting = members.groups
        await online.when().online()
        assert (await http.get("/healthz")).status_code == 200
        await get_until(http, "/readyz", 503, f"the group {waiting.id.short} is offline")
        await get_until(http, f"/readyz?group={online.id.short}", 200)
        await get_until(http, "/readyz?group=none", 503, "no such group")
        selected = await http.get("/status", params={"group": waiting.id.short})
        assert [each["group"] for each in selected.json()["groups"]] == [waiting.id.hex()]
        assert (await http.get("/status?group=none")).status_code == 404


@pytest.mark.parametrize("names", [["default"], ["orders", "default"], ["orders"]], ids="+".join)
async def test_name_default_selects_only_the_group_of_the_section_group(
    members: Members, tmp_path: Path, names: list[str]
) -> None:
    async with (
        configured_node(tmp_path, *names) as (network, groups),
        http_client(f"http://{network.monitoring_address}") as http,
    ):
        # This group has no name either, and is never ready.
        await members.join(new_group_on(network, consensus=WAITING, storage="memory"))
        for name in ("default", "orders"):
            ready, status, data = [
                await http.get(path, params={"group": name})
                for path in ("/readyz", "/status", "/dashboard/data")
            ]
            shown = [each["group"] for each in data.json()["node"]["groups"]]
            if name in groups:
                assert ready.text == "ok\n"
                assert shown == [groups[name].id.hex()]
                assert [each["group"] for each in status.json()["groups"]] == shown
            else:
                assert (ready.status_code, status.status_code, shown) == (503, 404, [])


async def test_online_learner_fails_readiness_until_it_votes(members: Members) -> None:
    consensus = ConsensusConfig(bootstrap_delay=0.01, election_timeout=3, heartbeat_interval=0.1)
    members.defaults.update(Settings(machine=string_map, storage=None, consensus=consensus))
    leader = await members.start(network={}, directory=None)
    async with served_node(bootstrap=leader.addresses) as (network, http):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(reconfigure, "CAUGHT_UP_HEARTBEATS", 10**6)
            await members.join(host=network)
            await get_until(http, "/readyz", 503, "awaits its vote")
        await get_until(http, "/readyz", 200)


async def test_blocked_event_loop_fails_liveness_only_after_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(app, "_LOOP_TIMEOUT", 0.2)
    async with served_node() as (network, _):
        # This client blocks the node's loop while it waits.
        with httpx.Client(base_url=f"http://{network.monitoring_address}", trust_env=False) as http:
            assert http.get("/readyz").status_code == 503
            assert http.get("/status").json()["problems"][0]["code"] == "loop_stalled"
            assert http.get("/healthz").status_code == 200
            monkeypatch.setattr(app, "MAX_STALL", 0.1)
            failed = http.get("/healthz")
    assert failed.status_code == 503
    assert "event loop has been blocked" in failed.text


@pytest.mark.slow
async def test_many_requests_share_one_report(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[None] = []
    status = Monitor.status

    def counted(monitor: Monitor, *args: Any, **options: Any) -> NodeStatus:
        calls.append(None)
        return status(monitor, *args, **options)

    monkeypatch.setattr(Monitor, "status", counted)
    monkeypatch.setattr(app, "_MIN_AGE", 60)
    async with served_node() as (_, http):
        for path in ("/status", "/dashboard/data"):
            responses = await asyncio.gather(*(http.get(path) for _ in range(10)))
            assert {each.status_code for each in responses} == {200}
    assert len(calls) == 1  # The paths share it.


async def test_group_is_selected_by_its_name(members: Members) -> None:
    async with served_node() as (network, http):
        await members.join(new_group_on(network))
        key = GroupKey.generate().derive("billing")
        named = (await members.start(new_group_on(network, key=key))).group
        status = (await http.get("/status", params={"group": "billing"})).json()
        page = (await http.get("/dashboard/data", params={"group": "billing"})).json()["node"]
        assert [it["group"] for it in status["groups"] + page["groups"]] == [named.id.hex()] * 2


async def test_report_of_one_group_asks_only_its_members(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: set[PeerStatuses] = set()

    def ask(statuses: PeerStatuses) -> list[object]:
        asked.add(statuses)
        return []

    monkeypatch.setattr(PeerStatuses, "ask", ask)
    async with served_node() as (network, http):
        await members.join(new_group_on(network))
        shown = (await members.start(new_group_on(network))).group
        response = await http.get("/status", params={"group": shown.id.short})
        assert shown.id.hex() in response.text
        assert asked == {mesh_of(shown).statuses}


@pytest.mark.slow_variants
@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
async def test_writing_method_is_refused(method: str) -> None:
    async with served_node() as (_, http):
        for path in ("/", *REPORTS):
            assert (await http.request(method, path)).status_code == 405


async def test_only_the_files_of_the_dashboard_are_served() -> None:
    async with served_node() as (_, http):
        page = await http.get("/")
        assert page.headers["content-security-policy"].startswith("default-src 'none'")
        for path in re.findall(r'(?:href|src)="([^"]*)"', page.text):
            assert re.fullmatch(r"\w[\w/.]*", path), "the URL must be relative"
            assert (await http.get(path)).status_code == 200
        for path in ("/dashboard/app.py", "/dashboard/..%2Fapp.py", "/app.py"):
            assert (await http.get(path)).status_code == 404


async def test_app_mounted_under_a_prefix_follows_the_life_of_the_node(members: Members) -> None:
    network = Network("test")
    api = FastAPI()
    api.mount("/raft", network.monitoring_app())
    transport = httpx.ASGITransport(api)
    async with http_client("http://app", transport=transport, follow_redirects=True) as http:
        assert (await http.get("/raft/healthz")).status_code == 503
        async with network:
            await members.start(new_group_on(network))
            for path in (*REPORTS, "/dashboard/main.js"):
                assert (await http.get(f"/raft{path}")).status_code == 200
            assert (await http.get("/raft")).url.path == "/raft/"
        for path in REPORTS:
            assert (await http.get(f"/raft{path}")).text == "the node is not running\n"


class Leaky(Machine, name="leaky"):
    """Puts its data into the state, into results and into errors."""

    text: str = ""

    @command
    def store(self, text: str) -> str:
        self.text = text
        return text

    @command
    def fail(self) -> None:
        raise ValueError(self.text)


class LeakyAndStopping(Map[str, str]):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        raise ValueError(command.value)


@pytest.mark.slow
async def test_no_response_contains_a_key_a_ticket_a_password_or_data(
    members: Members, tmp_path: Path
) -> None:
    identity, key, issuer = SecretKey.generate(), GroupKey.generate(), Es256SigningKey.random()
    ticket = JwtTicketBuilder(issuer).expires_in(600).build(identity.peer).data
    issuer.verifying_key().write_file(tmp_path / "issuer.pub")
    (tmp_path / "ticket").touch(mode=0o600)
    (tmp_path / "ticket").write_bytes(ticket)
    (tmp_path / "mosaik.toml").write_text(
        '[storage]\nurl = "memory"\n[group]\nissuer_keys = ["issuer.pub"]\nticket_file = "ticket"\n'
    )
    config = Config.load(tmp_path / "mosaik.toml")
    password, data = "correct-horse", "a-customer-name"
    served = served_node(identity=identity, config=config, data_dir=tmp_path / "node")
    async with served as (network, http):
        group = (await members.start(new_group_on(network, key=key, machine=Leaky))).group
        await group.execute(Leaky.store(data))
        responses = [(await http.get(path)).content for path in REPORTS]
        # Errors take other paths into a report: a machine that raises, and a store that cannot open.
        with pytest.raises(CommandFailed):
            await group.execute(Leaky.fail())
        responses += [(await http.get(path)).content for path in REPORTS]
        stopping = await members.start(new_group_on(network, machine=LeakyAndStopping(str, str)))
        with pytest.raises(GroupError):
            await stopping.group.execute(Map.Insert("name", data))
        url = f"mariadb://app:{password}@127.0.0.1:1/db"
        await members.join(
            new_group_on(network, machine=Leaky, storage=url, consensus=ConsensusConfig())
        )
        await get_until(http, "/status", 200, "StorageUnavailable")
        await get_until(http, "/readyz", 503, "has ended")
        responses += [(await http.get(path)).content for path in REPORTS]
    secrets = [bytes.fromhex(key.reveal()), identity.reveal(), *ticket.split(b".")[1:]]
    secrets += [password.encode(), data.encode()]
    for secret in secrets:
        for form in (secret, secret.hex().encode(), base64.b64encode(secret)[:-4]):
            assert not [body for body in responses if form in body]


@pytest.mark.slow
async def test_status_shows_an_open_database_store_without_its_password(
    members: Members, tmp_path: Path
) -> None:
    kind = KINDS["postgres"]
    with closing(ServerUnderTest(kind, *find_or_skip(kind))) as database:
        url = StorageURL.parse(database.url(tmp_path))
        url = replace(url, password=url.password or "correct-horse")
        config = Config(storage=StorageSection(url=url.text(password=True)))
        async with served_node(config=config, data_dir=tmp_path) as (network, http):
            await members.start(new_group_on(network))
            responses = [(await http.get(path)).text for path in REPORTS]
    assert [body for body in responses if "://***@" in body]
    assert not [body for body in responses if f":{url.password}@" in body]


@pytest.mark.slow
async def test_dashboard_gets_one_of_a_thousand_groups_in_full_and_summaries_of_all(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with served_node() as (network, http):
        await members.join(new_group_on(network, consensus=WAITING))
        status = await network.monitor().inspect()
        ids = [Digest(str(number)).hex() for number in range(1000)]
        many = replace(status, groups=tuple(replace(status.groups[0], group=each) for each in ids))
        monkeypatch.setattr(network.monitor(), "status", Mock(return_value=many))
        await get_until(http, "/readyz", 503, "and 999 more are offline")
        assert len((await http.get("/status")).json()["groups"]) == 1000
        response = await http.get("/dashboard/data", params={"group": ids[-1]})
    assert [each["group"] for each in response.json()["node"]["groups"]] == [ids[-1]]
    assert [each["group"] for each in response.json()["groups"]] == ids
    assert len(response.content) < 200_000
