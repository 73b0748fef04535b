"""Producers and consumers with different versions of the item type."""

import asyncio
import enum
from dataclasses import make_dataclass
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest

from mosaik import Since
from mosaik.errors import CodecError
from mosaik.streams import Consumer, Gap
from tests.streams.releases import KEY, First, Second, Third
from tests.streams.support import Nodes
from tests.waiting import until


async def connect(nodes: Nodes, produced: Any, consumed: Any) -> tuple[Any, Any, list[Any]]:
    """Return a producer, a consumer, and the list to which the consumer adds the size of each gap."""
    first, second = await nodes.pair()
    seen: list[Any] = []
    producer = first.streams().produce(produced, name="orders", key=KEY)
    builder = second.streams().consumer(consumed, name="orders", key=KEY)
    return producer, builder.on_gap(lambda gap: seen.append(gap.count)).build(), seen


async def read(consumer: Consumer[Any], seen: list[Any], count: int) -> list[Any]:
    async with asyncio.timeout(30):
        for _ in range(count):
            seen.append(await consumer.recv())  # noqa: PERF401 - gaps are appended meanwhile
    return seen


@pytest.mark.parametrize(
    ("consumed", "expected"),
    [
        (First, [First(1), 3, First(5)]),
        (Second, [Second(1), Second(2, "a"), 1, Second(4, "b"), Second(5)]),
    ],
)
async def test_older_consumer_gets_a_gap_for_exactly_the_items_that_it_cannot_represent(
    nodes: Nodes, consumed: type, expected: list[Any], caplog: pytest.LogCaptureFixture
) -> None:
    producer, consumer, seen = await connect(nodes, Third, consumed)
    current = nodes.started[1].streams().consume(Third, name="orders", key=KEY)
    await producer.when().subscribed().minimum_of(2)
    items = [Third(1), Third(2, "a"), Third(3, is_urgent=True), Third(4, "b"), Third(5)]
    assert all(map(producer.try_send, items))  # They share one batch.
    assert await read(consumer, seen, len(expected) - 1) == expected
    assert await read(current, [], 5) == items
    assert "withholds items" in caplog.text
    assert producer.stats().missed == consumer.stats().missed > 0


@pytest.mark.parametrize(
    ("of", "item", "expected"),
    [(First, First(1), Third(1)), (Second, Second(1, "a"), Third(1, "a"))],
)
async def test_newer_consumer_gets_the_defaults_and_neither_end_counts_an_error(
    nodes: Nodes, of: Any, item: Any, expected: Third
) -> None:
    producer, consumer, seen = await connect(nodes, of, Third)
    await asyncio.wait_for(producer.send(item), 30)
    assert await read(consumer, seen, 1) == [expected]
    await asyncio.sleep(2)
    assert (producer.stats().errors, consumer.stats().errors) == (0, 0)


async def test_warning_about_a_withheld_item_says_to_upgrade_the_consumer(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    node = await nodes.start()
    producer = node.streams().produce(Second, name="orders", key=KEY)
    consumer = node.streams().consume(First, name="orders", key=KEY)
    await producer.send(Second(1, "a"))
    await producer.send(Second(2))
    assert await consumer.recv() == First(2)
    assert "upgrade this consumer" in caplog.text


async def test_consumer_uses_its_newest_version_again_once_the_producer_is_upgraded(
    nodes: Nodes,
) -> None:
    producer, consumer, seen = await connect(nodes, First, Second)
    await producer.send(First(1))
    await producer.close()
    upgraded = nodes.started[0].streams().produce(Second, name="orders", key=KEY)
    await upgraded.send(Second(2, "a"))
    assert await read(consumer, seen, 2) == [Second(1), Second(2, "a")]


@pytest.mark.parametrize(
    "note",
    [
        ("note", Annotated[str, Since(2)], "none"),
        ("note", Annotated[str, Since(3)], ""),
        ("note", str, ""),
    ],
    ids=["another default", "another version", "no mark"],
)
async def test_ends_that_disagree_about_an_added_field_refuse_each_other(
    nodes: Nodes, note: Any
) -> None:
    other = make_dataclass("Order", [("price", int), note])
    producer, consumer, _ = await connect(nodes, Second, other)
    sending = asyncio.create_task(producer.send(Second(1)))
    with pytest.raises(CodecError, match=r"type differs.*Since"):
        await asyncio.wait_for(consumer.recv(), 30)
    await until(lambda: producer.stats().errors)
    sending.cancel()


def _struct(*fields: Any, name: str = "Order", **options: Any) -> Any:
    return msgspec.defstruct(name, [("price", int), *fields], **options)


class OldSide(enum.Enum):
    BUY = "buy"


class NewSide(enum.Enum):
    __since__ = {"SELL": 2}
    BUY = "buy"
    SELL = "sell"


class OldModel(pydantic.BaseModel):
    price: int


class NewModel(OldModel):
    note: Annotated[str, Since(2)] = ""


_NOTE = ("note", Annotated[str, Since(2)], "")
_Place, _Cancel = _struct(name="Place", tag=True), _struct(name="Cancel", tag=True)
_OldRow, _NewRow = _struct(array_like=True), _struct(_NOTE, array_like=True)
_Tagged = _struct(("tags", Annotated[tuple[str, ...], Since(2)], ()), array_like=True)
_Speed: Any = Literal["slow"] | Annotated[Literal["fast"], Since(2)]
#: The old type, the new type, an item in each of them, and an item that only the new one has.
EDITS: dict[str, tuple[Any, ...]] = {
    "nested": (list[First], list[Second], [First(1)], [Second(1)], [Second(1), Second(2, "a")]),
    "union": (_Place, _Place | Annotated[_Cancel, Since(2)], _Place(1), _Place(1), _Cancel(1)),
    "enum": (OldSide, NewSide, OldSide.BUY, NewSide.BUY, NewSide.SELL),
    "literal": (Literal["slow"], _Speed, "slow", "slow", "fast"),
    "positional": (_OldRow, _NewRow, _OldRow(1), _NewRow(1), _NewRow(1, "a")),
    "default spelled out": (_OldRow, _Tagged, _OldRow(1), _Tagged(1), _Tagged(1, [])),
    "model": (
        OldModel,
        NewModel,
        OldModel(price=1),
        NewModel(price=1),
        NewModel(price=1, note="a"),
    ),
}


@pytest.mark.slow_variants
@pytest.mark.parametrize("edit", EDITS)
async def test_each_kind_of_addition_works_in_both_directions(nodes: Nodes, edit: str) -> None:
    old_type, new_type, old, new, only_new = EDITS[edit]
    producer, consumer, seen = await connect(nodes, new_type, old_type)
    await asyncio.wait_for(producer.send(only_new), 30)
    await producer.send(new)
    assert await read(consumer, seen, 1) == [1, old]
    assert producer.stats().missed == 1  # The consumer did not have to refuse a whole batch.
    back = nodes.started[1].streams().produce(old_type, name="back", key=KEY)
    newer = nodes.started[0].streams().consume(new_type, name="back", key=KEY)
    await asyncio.wait_for(back.send(old), 30)
    assert await read(newer, [], 1) == [new]


async def test_older_consumer_resumes_within_a_split_batch_after_a_broken_link(
    nodes: Nodes,
) -> None:
    first, second = await nodes.pair()
    gaps: list[Gap] = []
    builder = first.streams().producer(Second, name="orders", key=KEY)
    producer = builder.with_buffer_size(2000).with_backpressure().build()
    reader = second.streams().consumer(First, name="orders", key=KEY)
    consumer = reader.with_buffer_size(10).on_gap(gaps.append).build()
    await producer.when().subscribed()
    for price in range(1500):
        assert producer.try_send(Second(price, "" if price % 3 else "a"))
    received = await read(consumer, [], 100)
    nodes.cut_channels(first.peer)
    assert await read(consumer, received, 900) == [First(it) for it in range(1500) if it % 3]
    assert gaps == [Gap(first.peer, 1)] * 500
    await until(lambda: producer.consumers()[0].lag == 0)
    ring = producer._publisher.ring.values()
    assert producer.stats().buffered == sum(frame.size for frame in ring)
