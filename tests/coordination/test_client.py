"""The handles on a `Client`, which decodes every result and error from the wire."""

from __future__ import annotations

import asyncio

import pytest

from mosaik import Client, ConsensusConfig, GroupKey, Network
from mosaik.coordination import KV, Election, Event, Holder, Item, Lock, Put
from mosaik.errors import Compacted, LockUnavailable, Rejected
from mosaik.machines import KeyValue


@pytest.mark.asyncio
async def test_handles_work_on_a_client() -> None:
    key, config = GroupKey.generate(), ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.01)
    async with Network("test", listen="127.0.0.1:0") as network:
        builder = network.groups().with_key(key).with_consensus_config(config)
        group = builder.with_state_machine(KeyValue(history_events=4)).join()
        machine = KeyValue(history_events=4)
        async with (
            group,
            Client("test", bootstrap=network.addresses, key=key, machine=machine) as client,
        ):
            kv = KV(client)
            assert await kv.put("a", b"1") == 1
            assert await kv.get("a") == Item("a", b"1", 1)
            assert [item async for item in kv.items()] == [Item("a", b"1", 1)]
            assert await kv.delete("a") is True
            assert await anext(kv.watch(since=1)) == Event(2, "a", None)
            with pytest.raises(Rejected, match="lease 99"):
                await kv.transaction(then=[Put("a", b"", lease=99)])

            election = Election(client, "job", ttl=60)
            async with Lock(group, "job", ttl=60) as first:
                with pytest.raises(LockUnavailable):
                    await election.campaign(b"me", timeout=0)
                campaign = asyncio.create_task(election.campaign(b"me"))
                while not (await Lock(client, "job").state()).waiters:
                    assert not campaign.done()
            async with await campaign as second:
                assert second.token > first.token
                assert await election.leader() == Holder(b"me", second.token)
            with pytest.raises(Compacted):
                await anext(kv.watch(since=0))
