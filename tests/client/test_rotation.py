"""Clients and operators while the group key is rotated."""

import pytest

from mosaik import PermissionDenied
from mosaik.errors import LinkClosed, WrongKey
from mosaik.machines import Counter
from mosaik.services.server import acceptor, operator_service
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members
from tests.support.probes import replica_of
from tests.waiting import until

BOTH = KEY.successor()
NEW = BOTH.keys[0]


@pytest.fixture(autouse=True)
def started_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acceptor, "_STARTING", 0.0)


async def test_old_key_and_its_credentials_are_listed_and_then_open_nothing(
    members: Members,
) -> None:
    old_credential = KEY.issue("web", role="write")
    member = await members.start(SERVING)
    async with (
        member.client(Counter(), key=KEY, node_name="keyed") as keyed,
        member.client(Counter(), key=old_credential, node_name="old") as old,
    ):
        await member.group.replace_key(BOTH)
        credential = BOTH.issue("web", role="write")
        async with member.client(Counter(), key=credential, node_name="new") as new:
            for client in (keyed, old):
                await client.execute(Counter.Increment(1), idempotency_key="once")
            report = await member.group.inspect()
            assert report.old_key_clients == {"keyed": 1, "old (web)": 1}
            assert report.keys == (NEW.fingerprint.hex(), KEY.fingerprint.hex())

            await member.group.finish_key_rotation()
            await until(lambda: len(replica_of(member.group).state.clients) == 1)
            # The name keeps what it owns.
            assert (await new.execute(Counter.Increment(1), idempotency_key="once")).result == 2
        for key in (KEY, KEY.issue("admin", role="operator")):
            async with member.operator(key=key) as operator:
                with pytest.raises(WrongKey):
                    await operator.status()
        with pytest.raises(WrongKey):
            await member.client(Counter(), key=old_credential).__aenter__()


async def test_only_the_new_key_can_finish_or_revoke(members: Members) -> None:
    member = await members.start(SERVING)
    await member.group.replace_key(BOTH)
    for key in (KEY, BOTH.issue("admin", role="operator")):
        async with member.operator(key=key) as operator:
            await operator.status()
            with pytest.raises(PermissionDenied, match="needs the group key"):
                await operator.finish_key_rotation()
            with pytest.raises(PermissionDenied, match="needs the group key"):
                await operator.revoke("web")
    async with member.operator(key=KEY.successor()) as competitor:
        with pytest.raises(WrongKey):
            await competitor.finish_key_rotation()
    assert member.group.config.keys.floor == 0
    async with member.operator(key=BOTH) as operator:
        assert await operator.finish_key_rotation() == []
    assert member.group.config.keys.accepted == (NEW,)


async def test_open_link_of_an_operator_closes_when_its_key_is_retired(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(operator_service, "KEEP_ALIVE_INTERVAL", 0.01)
    member = await members.start(SERVING)
    async with member.operator() as operator:
        link = (await operator._find(None)).link
        await member.group.replace_key(BOTH)
        await member.group.finish_key_rotation()
        with pytest.raises(LinkClosed, match="was retired"):
            await link.receive(30)
