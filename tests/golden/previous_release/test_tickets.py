"""A group that requires tickets serves new clients, and is upgraded under load while its tickets change."""

import asyncio
import secrets
from contextlib import chdir
from pathlib import Path
from typing import Any

import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from mosaik import Client, GroupKey, Operator, __version__
from mosaik.client import handshake
from mosaik.errors import WrongKey
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey, SignedPeerEntry
from mosaik.protocol.clients.wire import Hello
from mosaik.testing import Cluster, ClusterNode
from mosaik.tickets import Jwt, JwtTicketBuilder
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import log_of
from tests.platforms import needs_posix
from tests.tickets.forge import ES
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.real_time, needs_posix("env")]

TICKETS = JwtTicketBuilder(ES).audience("orders").expires_in(3600)


async def renew_ticket(node: ClusterNode) -> None:
    loads, path = log_of(node).count("loaded the ticket"), node.data_dir.with_suffix(".ticket")
    draft = path.with_suffix(".draft")
    draft.write_bytes(TICKETS.claim("jti", secrets.token_hex(8)).build(node.peer).data)
    draft.replace(path)
    await until(lambda: log_of(node).count("loaded the ticket") > loads, TIMEOUT)


@pytest.mark.timeout(600)
async def test_rolling_upgrade_with_renewed_tickets_fails_no_write(
    previous: Path, tmp_path: Path
) -> None:
    ES.verifying_key().write_file(tmp_path / "issuer.pub")
    cluster = Cluster(tmp_path, machine="mosaik.machines:Counter", wrapper=wrapper_of(Path()))
    for node in cluster:
        node.settings["logging"] = {"level": "info"}
        node.settings["group"] = {
            **node.settings["group"],
            "issuer_keys": ["issuer.pub"],
            "audience": "orders",
            "ticket_file": f"{node.name}.ticket",
        }
    identity, acknowledged = SecretKey.generate(), 0
    tickets = [TICKETS.build(identity.peer)]
    validators = [Jwt.with_key(ES.verifying_key()).allow_audience("orders")]
    client = Client(
        cluster.network,
        bootstrap=cluster.addresses,
        key=cluster.key,
        machine=Counter(),
        identity=identity,
        tickets=tickets,
        validators=validators,
        timeout=TIMEOUT,
    )
    operator = Operator(
        cluster.network,
        bootstrap=cluster.addresses,
        key=cluster.key,
        identity=identity,
        tickets=tickets,
        validators=validators,
        timeout=TIMEOUT,
    )

    async def write() -> None:
        nonlocal acknowledged
        while True:
            assert (await client.execute(Counter.Increment(1))).result == acknowledged + 1
            acknowledged += 1

    async def upgrade(node: ClusterNode) -> None:
        await node.stop(timeout=TIMEOUT)
        with chdir(ROOT):
            await node.start(timeout=TIMEOUT)
        await node.wait_online(timeout=TIMEOUT)
        goal = acknowledged + 20
        await until(lambda: acknowledged > goal, TIMEOUT)

    try:
        with chdir(previous):
            await asyncio.gather(*(node.start(timeout=TIMEOUT) for node in cluster))
        await asyncio.gather(*map(renew_ticket, cluster))
        async with client, operator, asyncio.TaskGroup() as tasks:
            writer = tasks.create_task(write())
            first, *others = cluster
            await until(lambda: acknowledged > 20, TIMEOUT)
            await upgrade(first)
            report = await operator.status(first.address)
            assert [each.version for each in report.members].count(__version__) == 1
            await asyncio.gather(*map(renew_ticket, cluster))
            for node in others:
                await upgrade(node)
            writer.cancel()
        for node in cluster:
            assert await node.query(Counter.Value(), timeout=TIMEOUT) >= acknowledged
    finally:
        await cluster.kill()


@pytest.mark.timeout(600)
async def test_previous_member_proves_the_key_before_it_gets_a_ticket_and_logs_no_refusal(
    previous: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ES.verifying_key().write_file(tmp_path / "issuer.pub")
    machine = "mosaik.machines:Counter"
    cluster = Cluster(tmp_path, nodes=1, machine=machine, wrapper=wrapper_of(previous))
    [node], identity = cluster, SecretKey.generate()
    node.settings["logging"] = {"level": "info"}
    rules = {
        "issuer_keys": ["issuer.pub"],
        "audience": "orders",
        "ticket_file": f"{node.name}.ticket",
    }
    node.settings["group"] = {**node.settings["group"], **rules}
    had_tickets = list[bool]()

    def record(*fields: Any) -> object:
        had_tickets.append(bool(SignedPeerEntry.peek(fields[3]).tickets))
        return Hello(*fields)

    monkeypatch.setattr(handshake, "Hello", record)
    own: dict[str, Any] = {"identity": identity, "tickets": [TICKETS.build(identity.peer)]}
    own |= {"bootstrap": cluster.addresses, "timeout": TIMEOUT}
    try:
        await node.start(timeout=TIMEOUT)
        await renew_ticket(node)
        await node.wait_online(timeout=TIMEOUT)
        for key in (cluster.key, cluster.key.issue("app", role="operator")):
            async with Client(cluster.network, key=key, machine=Counter(), **own) as client:
                await client.execute(Counter.Increment(1))
            async with Operator(cluster.network, key=key, **own) as operator:
                assert (await operator.status()).members[0].version != __version__
        assert had_tickets[:2] == [False, True]
        assert "refused" not in log_of(node)

        had_tickets.clear()
        with pytest.raises(WrongKey):
            async with Client(cluster.network, key=GroupKey.generate(), machine=Counter(), **own):
                pass
        assert set(had_tickets) == {False}
    finally:
        await cluster.kill()
