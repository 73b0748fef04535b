"""Keys, types, tickets, and peers that break the protocol."""

import asyncio
import time
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from mosaik import GroupKey, Network
from mosaik.config import Config, GroupSection
from mosaik.errors import CodecError, LinkClosed
from mosaik.streams import Gap, wire
from mosaik.streams.key import StreamKey
from mosaik.tickets import Es256SigningKey, Jwt, JwtTicketBuilder
from mosaik.transport import CloseReason, Link
from tests.streams.support import KEY, Nodes, Reader, Tick, consumer_of, producer_of
from tests.support.probes import discovery_of
from tests.waiting import leave_time, until

ISSUER = Es256SigningKey.random()


def give_ticket(node: Network, seconds: float = 3600) -> None:
    node.discovery().replace_ticket(JwtTicketBuilder(ISSUER).expires_in(seconds).build(node.peer))


async def test_announcement_depends_on_the_key_and_the_producer_and_hides_the_name(
    nodes: Nodes,
) -> None:
    first, second = await nodes.pair()
    producer = producer_of(first).build()

    def expected(key: GroupKey | None, node: Network) -> bytes:
        return StreamKey(key, node.network_id).announcement(producer.name, node.peer)

    await until(lambda: first.discovery().me().streams)
    (announced,) = first.discovery().me().streams
    assert announced == expected(KEY, first)
    assert announced not in (expected(None, first), expected(GroupKey.generate(), first))
    assert announced != expected(KEY, second)  # a copy is worth nothing
    assert b"numbers" not in first.discovery().catalog().local().raw


async def subscribe(node: Network, target: Network, **changes: Any) -> Link:
    """Send a valid request for the stream ``numbers``, apart from the changes."""
    link = await node.transport.dial(target.addresses[0], wire.PROTOCOL)
    key = StreamKey(KEY, node.network_id)
    request = wire.Subscribe(
        key.announcement("numbers", target.peer),
        key.proof("numbers", link.binding, by_producer=False),
        node.discovery().catalog().local().raw,
        b"",
        b"",
        wire.Credit(0, 10, 1000),
    )
    link.send(wire.SUBSCRIBE.encode(replace(request, **changes)))
    return link


async def close_of(link: Link) -> LinkClosed:
    try:
        while True:
            await link.receive(20)
    except LinkClosed as closed:
        return closed


async def test_producer_refuses_a_replayed_proof_and_a_borrowed_entry(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer = producer_of(first).build()
    honest = await subscribe(second, first)
    wire.ACCEPT.decode(await honest.receive(20))
    replayed = StreamKey(KEY, first.network_id).proof("numbers", honest.binding, by_producer=False)
    for changes, code in (
        ({"proof": replayed}, CloseReason.INVALID_PROOF),
        ({"entry": first.discovery().catalog().local().raw}, CloseReason.PROTOCOL_VIOLATION),
    ):
        with pytest.raises(LinkClosed) as closed:
            await (await subscribe(second, first, **changes)).receive(20)
        assert closed.value.code == code
    assert len(producer.consumers()) == 1


async def test_spent_budget_refuses_subscriptions_to_public_streams_only(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    private, public = (
        producer_of(first).build(),
        first.streams().produce(int, name="b", public=True),
    )
    first.streams()._node.budget.charge(60)
    stranger = second.streams().consume(int, name="b", public=True)
    async with consumer_of(second).build():
        await private.when().subscribed()
    await until(lambda: stranger.stats().errors or public.is_online)
    assert "busy" in stranger.producers()[0].error


async def fake_producer(node: Network, links: list[Link], *, reflect: bool = False) -> Link:
    """Announce the stream ``numbers``, and accept the first consumer."""
    key = StreamKey(KEY, node.network_id)
    node.register(wire.PROTOCOL, links.append)
    discovery_of(node).set_streams(frozenset([key.announcement("numbers", node.peer)]))
    await until(lambda: links)
    link = links[0]
    request = wire.SUBSCRIBE.decode(await link.receive(20))
    proof = request.proof if reflect else key.proof("numbers", link.binding, by_producer=True)
    link.send(wire.ACCEPT.encode(wire.Accept(proof, b"one", 0)))
    return link


def batch(first: int, *items: object) -> bytes:
    return wire.FROM_PRODUCER.encode(
        wire.ItemBatch(first, len(items), msgspec.msgpack.encode(items))
    )


async def test_consumer_refuses_a_producer_that_reflects_its_proof(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    consumer = consumer_of(second).build()
    link = await fake_producer(first, [], reflect=True)
    link.send(batch(0, 1))
    await until(lambda: link.closed or consumer.stats().buffered)
    assert consumer.try_recv() is None
    assert (await close_of(link)).code == CloseReason.INVALID_PROOF


@pytest.mark.parametrize(
    ("frames", "reason"),
    [
        ([b"\xc1"], "not a valid"),
        ([bytes(wire.FROM_PRODUCER.limit + 1)], "the limit is"),
        ([batch(0, 0), batch(0, 0)], "went back"),
        ([batch(0, *range(10)), batch(10, 10)], "without credit"),
    ],
    ids=["undecodable", "oversized", "repeated", "flood"],
)
async def test_bad_frame_closes_only_its_channel_with_the_reason_on_both_sides(
    nodes: Nodes, frames: list[bytes], reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    first, second = await nodes.pair()
    consumer, good = consumer_of(second).with_buffer_size(10).build(), producer_of(second).build()
    link = await fake_producer(first, [])
    await consumer.when().subscribed().minimum_of(2)
    for frame in frames:
        link.send(frame)
    assert reason in (await close_of(link)).reason
    await until(lambda: any(reason in it.error for it in consumer.producers()))
    assert reason in caplog.text
    await good.send(-1)
    while await consumer.recv() != -1:
        pass


async def test_batch_of_another_type_is_a_gap_and_is_not_requested_again(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    reader, links = Reader(consumer_of(second)), list[Link]()
    link = await fake_producer(first, links)
    link.send(batch(0, "a", "b"))
    link.send(batch(2, 2))
    await reader.read_to(3)
    assert reader.gaps == [Gap(first.peer, 2)]
    assert "Expected `int`" in (await close_of(link)).reason
    await until(lambda: len(links) > 1)
    assert wire.SUBSCRIBE.decode(await links[1].receive(20)).credit.position == 3


async def test_bad_frame_of_a_consumer_closes_only_its_channel(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer, consumer = producer_of(first).build(), consumer_of(second).build()
    link = await subscribe(second, first)
    await producer.when().subscribed().minimum_of(2)
    link.send(b"\xc1")
    assert "not a valid" in (await close_of(link)).reason
    await producer.send(1)
    assert await consumer.recv() == 1


@pytest.mark.slow
async def test_ends_with_different_types_are_both_told(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    first, second = await nodes.pair()
    producer = first.streams().produce(Tick, name="numbers", key=KEY)
    consumer = consumer_of(second).build()
    with pytest.raises(CodecError, match="type differs"):
        await asyncio.wait_for(consumer.recv(), 30)
    await until(lambda: producer.stats().errors)  # It waits for the offer of an older version.
    told = {
        it.getMessage().split()[1] for it in caplog.records if "type differs" in it.getMessage()
    }
    assert told == {"producer", "consumer"}
    untyped = second.streams().consume(object, name="numbers", key=KEY)
    await producer.send(Tick("EURUSD", []))
    assert await untyped.recv() == {"pair": "EURUSD", "prices": []}
    # While a producer of its own type exists, the other one does not disturb the consumer.
    fitting, errors = producer_of(second).build(), consumer.stats().errors
    await until(lambda: consumer.stats().errors > errors)
    await fitting.send(1)
    assert await consumer.recv() == 1


@pytest.mark.slow_variants
@pytest.mark.parametrize("by_producer", [True, False])
@pytest.mark.parametrize("how", ["withdrawn", "expired", "issuer", "predicate"])
async def test_revocation_closes_an_open_channel_until_access_is_back(
    nodes: Nodes, how: str, by_producer: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = await nodes.pair()
    validator, banned = Jwt.key_set("ops", ISSUER.verifying_key()), set[bytes]()
    producing, consuming = producer_of(first), consumer_of(second)
    if by_producer:
        producing = producing.require_ticket(validator).require(lambda it: it.peer not in banned)
    else:
        consuming = consuming.require_ticket(validator).require(lambda it: it.peer not in banned)
    holder = second if by_producer else first
    give_ticket(holder, 30)
    producer, consumer = producing.build(), consuming.build()
    await consumer.when().subscribed()
    if how == "withdrawn":
        holder.discovery().remove_tickets_of(validator.class_)
    elif how == "expired":
        advance_clock(monkeypatch, 40)
    elif how == "issuer":
        validator.replace_keys(Es256SigningKey.random().verifying_key())
    else:
        banned.add(holder.peer)
    await until(lambda: consumer.stats().errors > 1)  # It is also refused when it retries.
    if not by_producer:  # The consumer may retry before its close has arrived.
        await producer.when().unsubscribed()
    assert not producer.try_send(1)
    banned.clear()
    validator.replace_keys(ISSUER.verifying_key())
    give_ticket(holder)
    await producer.send(2)
    assert await consumer.recv() == 2


async def test_item_sent_right_after_a_revocation_reaches_only_the_others(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    staff = Es256SigningKey.random()
    first.discovery().add_ticket(JwtTicketBuilder(staff).expires_in(3600).build(first.peer))
    give_ticket(second)
    validator = Jwt.key_set("ops", ISSUER.verifying_key(), staff.verifying_key())
    producer = producer_of(first).require_ticket(validator).build()
    kept, revoked = consumer_of(first).build(), consumer_of(second).build()
    await producer.when().subscribed().minimum_of(2)
    await revoked.when().subscribed()
    validator.replace_keys(staff.verifying_key())
    assert producer.try_send(1)
    await revoked.when().unsubscribed()
    assert (await kept.recv(), revoked.try_recv()) == (1, None)


def advance_clock(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    real = time.time
    monkeypatch.setattr(time, "time", lambda: real() + seconds)


async def test_refreshed_ticket_keeps_the_channel_past_the_old_expiry(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = await nodes.pair()
    give_ticket(second, 30)
    producer = producer_of(first).require_ticket(Jwt.with_key(ISSUER.verifying_key())).build()
    consumer = consumer_of(second).build()
    await producer.when().subscribed()
    give_ticket(second)
    await until(lambda: first.discovery().catalog().get(second.peer) == second.discovery().me())
    advance_clock(monkeypatch, 40)
    await leave_time(0.1)
    assert (producer.is_online, consumer.stats().errors) == (True, 0)


async def test_private_stream_requires_the_tickets_of_the_configuration(
    nodes: Nodes, tmp_path: Path
) -> None:
    ISSUER.verifying_key().write_file(tmp_path / "issuer.pub")
    config = Config(group=GroupSection(issuer_keys=(str(tmp_path / "issuer.pub"),)))
    first, second = await nodes.start(config=config), await nodes.start()
    producer, consumer = producer_of(first).build(), consumer_of(second).build()
    await until(lambda: consumer.stats().errors or producer.is_online)
    assert "valid ticket" in consumer.producers()[0].error
    give_ticket(second)
    await producer.when().online()


async def test_predicate_that_raises_refuses_the_peer(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer = producer_of(first).require(lambda it: bool(it.tickets[0])).build()
    consumer = consumer_of(second).build()
    await until(lambda: consumer.stats().errors or producer.is_online)
    assert "require()" in consumer.producers()[0].error
