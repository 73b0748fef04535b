"""A value whose encoding would be far beyond its limit is refused before it is built."""

import tracemalloc
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Final

import msgspec
import pytest

from mosaik import GroupKey, Local, Machine, Rejected, TaskRun, command, query, task
from mosaik._system.memory import MemoryLimit
from mosaik.collections import Dict, PriorityQueue, Vec
from mosaik.encoding.digest import Digest
from mosaik.errors import CommandFailed, FrameTooLarge, RejectionUnavailable, ResultUnavailable
from mosaik.machines import ApplyContext, Map, StateMachine
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.protocol.calls import command_codec
from mosaik.state_machine.values import metering
from mosaik.state_machine.values.key_order import KeyOrder
from mosaik.state_machine.values.table import Table
from tests.support.members import SERVING, Member, Members

TEXT: Final = "x" * 200_000
#: Each value would take hundreds of megabytes or more.
MANY: Final = 5000


class Pair(msgspec.Struct, frozen=True):
    left: Any
    right: Any


@dataclass
class Offer:
    terms: str


def doubled(pair: Callable[[Any, Any], Any]) -> Any:
    value: Any = 1
    for _ in range(60):
        value = pair(value, value)
    return value


VALUES: Final[dict[str, Callable[[], Any]]] = {
    "texts": lambda: [TEXT] * MANY,
    "bytes": lambda: dict.fromkeys(range(MANY), TEXT.encode()),
    "rows": lambda: [(each, TEXT) for each in range(MANY)],
    "records": lambda: [Offer(TEXT) for _ in range(1000)],
    "a set": lambda: {(each, TEXT) for each in range(MANY)},
    "wide characters": lambda: ["\U0001f600" * 100_000] * 600,
    "numbers": lambda: [(0.5,) * 10_000] * MANY,
    "doubled tuples": lambda: doubled(lambda *both: both),
}
#: The encoding of results and rows refers back to a list that it has written. That of a call does not.
REPEATED_LISTS: Final[dict[str, Callable[[], Any]]] = {
    "doubled lists": lambda: doubled(lambda *both: [*both]),
    "nested lists": lambda: [[TEXT] * 10] * MANY,
}
MAKERS: Final = (
    VALUES
    | REPEATED_LISTS
    | {
        "doubled records": lambda: doubled(Pair),
        "keys": lambda: {(each, TEXT): 0 for each in range(MANY)},
        "a subclass": lambda: defaultdict(list, texts=[TEXT] * MANY),
    }
)


@task
async def publish(run: TaskRun, text: str) -> None:
    pass


class Shop(Machine, name="shop", events=[Offer], tasks=[publish]):
    rows: dict[int, Any] = {}
    keys: set[tuple[int, str]] = set()
    by_tuple: dict[tuple[str, ...], int] = {}
    table: Table[tuple[str, ...], int] = Table()
    offer: Offer | None = None
    body: ClassVar[Local[list[Callable[[Any], Any]]]] = []

    @command
    def write(self, value: Any = None) -> Offer | Any:
        return self.body[-1](self)

    @query
    def read(self, value: Any = None) -> Offer | Any:
        return self.body[-1](self)

    @command
    def count(self, number: int) -> None:
        pass

    @query
    def size(self) -> int:
        return len(self.rows) + len(self.keys)


class Plain(StateMachine[Any, Any, Any]):
    command_type = query_type = Pair
    result_type = Offer | Pair

    def signature(self) -> Digest:
        return Digest.hash(b"plain")

    def apply(self, command: Pair, context: ApplyContext) -> Any:
        return self.query(command)

    def query(self, query: Pair) -> Any:
        value = MAKERS[query.right]() if query.right else None
        if query.left == "reject":
            raise Rejected(value)
        if query.left == "spread":
            raise Rejected(*value)
        return value

    def reset(self) -> None:
        pass

    def snapshot(self) -> list[bytes]:
        return []

    def restore(self, chunks: Any) -> None:
        pass


@contextmanager
def building_at_most(mebibytes: int) -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] >> 20 < mebibytes
    finally:
        tracemalloc.stop()


@pytest.fixture
async def shop(members: Members) -> Member:
    member = await members.start(SERVING, machine=Shop)
    await member.group.when().online()
    return member


@pytest.fixture
async def plain(members: Members) -> Member:
    member = await members.start(SERVING, machine=Plain)
    await member.group.when().online()
    return member


@pytest.fixture(autouse=True)
def _prepared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Budget, "check", lambda _: None)
    monkeypatch.setattr(Shop, "body", [])
    # Tracing makes each token slow, so the meter looks ahead sooner.
    monkeypatch.setattr(metering, "_MEASURED_TOKENS", 200)
    monkeypatch.setattr(metering, "_TOKENS_PER_STEP", 1)


async def fails(shop: Member, body: Callable[[Any], Any], message: str, mebibytes: int) -> None:
    Shop.body.append(body)
    with building_at_most(mebibytes), pytest.raises(CommandFailed, match=message):
        await shop.group.execute(Shop.write())
    assert await shop.group.query(Shop.size()) == 0


def raises(error: Exception) -> None:
    raise error


@pytest.mark.slow
@pytest.mark.parametrize("name", VALUES)
async def test_machine_refuses_a_result_a_row_and_an_event(shop: Member, name: str) -> None:
    value = VALUES[name]()
    await fails(shop, lambda _: value, "result is too large", 16)
    await fails(shop, lambda it: it.emit("key", value), "the event 'key' is too large", 16)
    await fails(shop, lambda it: it.rows.update({1: value}), r"Shop.rows\[value\] takes more", 16)
    Shop.body.append(lambda _: value)
    async with shop.client(Shop()) as client:
        with building_at_most(16), pytest.raises(FrameTooLarge, match="Read it in parts"):
            await client.query(Shop.read())
        assert await client.query(Shop.size()) == 0


@pytest.mark.slow
async def test_machine_adds_up_the_parts_of_a_command(shop: Member) -> None:
    many = range(MANY)
    await fails(shop, lambda it: it.rows.update(dict.fromkeys(many, TEXT)), "has room for", 16)
    await fails(shop, lambda it: it.rows.update({n: [TEXT] for n in many}), "with Shop.rows", 112)
    await fails(shop, lambda it: it.keys.update((n, TEXT) for n in many), "with Shop.keys", 192)
    await fails(shop, lambda it: [it.emit("key", TEXT) for _ in many], "has room for", 112)
    await fails(shop, lambda _: [publish.enqueue(TEXT) for _ in many], "with its tasks", 112)
    await fails(shop, lambda _: raises(Rejected(*[TEXT] * MANY)), "too large", 112)
    await fails(shop, lambda _: raises(ValueError([TEXT] * MANY)), r"ValueError: \['xxx", 16)
    await fails(
        shop,
        lambda it: it.schedule(Shop.write([TEXT] * MANY), after=1, key="key"),
        "cannot schedule",
        16,
    )


@pytest.mark.parametrize(
    "use",
    [
        lambda it, key: it.by_tuple.update({key: 1}),
        lambda it, key: it.by_tuple[key],
        lambda it, key: it.keys.add(key),
        lambda it, key: key in it.table,
        lambda _, key: [*Table[Any, int]().range(start=key)],
        lambda _, key: KeyOrder(frozenset([0]), frozenset(), is_tuple=True).sort_key(key),
    ],
    ids=["store", "look up", "set", "table", "bound", "index"],
)
@pytest.mark.slow
async def test_huge_tuple_is_refused_as_a_key(shop: Member, use: Callable[[Any, Any], Any]) -> None:
    flat, nested = (TEXT,) * MANY, ()
    for _ in range(20):
        nested = (*flat[:250], nested)
    for key in flat, nested:
        await fails(shop, partial(use, key=key), "a key takes more than 67,108,864 bytes", 192)


@pytest.mark.slow
async def test_huge_key_of_a_wrong_type_is_shown_by_its_start(shop: Member) -> None:
    await fails(shop, lambda it: [*it.table.range(start=(1, *[TEXT] * MANY))], "does not fit", 16)


async def test_what_a_command_discards_does_not_count(shop: Member) -> None:
    def emit_and_reject(it: Shop) -> None:
        for _ in range(400):
            it.emit("key", TEXT)
        raise Rejected("no")

    def go_on(it: Shop) -> None:
        Shop.body.append(emit_and_reject)
        with suppress(Rejected):
            it.write()
        it.emit("kept", TEXT)

    Shop.body.append(emit_and_reject)
    with pytest.raises(Rejected, match="no"):
        await shop.group.execute(Shop.write())
    Shop.body.append(go_on)
    await shop.group.execute(Shop.write())
    Shop.body.append(lambda it: [each.key for each in runner_of(it).history.after(0)])
    assert await shop.group.query(Shop.read()) == ["kept"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["rows", "doubled tuples"])
async def test_rejection_arrives_with_the_start_of_a_huge_argument(shop: Member, name: str) -> None:
    value = VALUES[name]()
    Shop.body.append(lambda _: raises(Rejected(value)))
    async with shop.client(Shop()) as client:
        for send in lambda: client.execute(Shop.write()), lambda: client.query(Shop.read()):
            with building_at_most(16), pytest.raises(Rejected) as caught:
                await send()
            assert len(caught.value.args[0]) == 1000


@pytest.mark.slow
@pytest.mark.parametrize("name", ["texts", "bytes", "keys", "a subclass"])
async def test_arguments_are_refused(shop: Member, name: str) -> None:
    value = MAKERS[name]()
    async with shop.client(Shop()) as client:
        for caller in shop.group, client:
            with building_at_most(16):
                with pytest.raises(FrameTooLarge):
                    await caller.execute(Shop.write(value))
                with pytest.raises(FrameTooLarge):
                    await caller.query(Shop.read(value))


async def test_huge_value_of_a_wrong_type_is_refused(shop: Member) -> None:
    with building_at_most(16), pytest.raises(FrameTooLarge):
        await shop.group.execute(Shop.count([TEXT] * MANY))


async def test_batch_is_limited_only_by_the_free_memory(
    plain: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits = [MemoryLimit("control group", 100 << 20, 80 << 20)]
    monkeypatch.setattr(command_codec, "memory_limits", lambda: limits)
    async with plain.client(Plain()) as client:
        for send in plain.group.execute_many, plain.group.feed_many, client.execute_many:
            with building_at_most(64), pytest.raises(FrameTooLarge, match="use execute_each"):
                await send([Pair(TEXT, "")] * MANY)
    assert len((await plain.group.execute_many([Pair(TEXT, "")] * 90)).results) == 90


@pytest.mark.slow
async def test_collections_and_streams_refuse_values_keys_and_batches(plain: Member) -> None:
    network, key, of = plain.network, GroupKey.generate(), tuple[str, ...]
    huge, many = (TEXT,) * MANY, [(TEXT,)] * MANY
    table = Dict.writer(network, "table", of, of, key=key)
    queue = PriorityQueue.writer(network, "queue", of, of, of, key=key)
    vector = Vec.writer(network, "vector", of, key=key)
    producer = network.streams().produce(of, name="stream", key=key)
    for send, *arguments in [
        (table.insert, huge, ()),
        (table.insert, (), huge),
        (table.extend, zip(many, many, strict=True)),
        (queue.extend, zip(many, many, many, strict=True)),
        (vector.extend, many),
        (producer.send, huge),
    ]:
        with building_at_most(32), pytest.raises(FrameTooLarge):
            await send(*arguments)
    for handle in table, queue, vector, producer:
        await handle.close()
    with building_at_most(16), pytest.raises(FrameTooLarge):
        Map(of, int).query(Map.Get(huge))


@pytest.mark.slow_variants
@pytest.mark.parametrize("name", MAKERS)
async def test_state_machine_refuses_arguments(plain: Member, name: str) -> None:
    call = Pair(MAKERS[name](), "")
    async with plain.client(Plain()) as client:
        for send, argument in [
            (plain.group.execute, call),
            (plain.group.feed, call),
            (plain.group.execute_many, [Pair("", ""), call]),
            (client.execute, call),
            (client.query, call),
        ]:
            with building_at_most(16), pytest.raises(FrameTooLarge, match="Pair takes at least"):
                await send(argument)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["texts", "rows", "doubled tuples"])
async def test_state_machine_applies_a_command_whose_result_is_huge(
    plain: Member, name: str
) -> None:
    async with plain.client(Plain()) as client:
        with building_at_most(16):
            assert len((await plain.group.execute(Pair("", name))).result) > 1
            for send, error in (client.execute, ResultUnavailable), (client.query, FrameTooLarge):
                with pytest.raises(error, match="Read it in parts"):
                    await send(Pair("", name))
        assert await client.query(Pair("", "")) is None


async def test_state_machine_survives_huge_rejections(plain: Member) -> None:
    async with plain.client(Plain()) as client:
        for name in "rows", "doubled lists":
            with building_at_most(16), pytest.raises(Rejected):
                await client.execute(Pair("reject", name))
        with building_at_most(112), pytest.raises(RejectionUnavailable):
            await client.execute(Pair("spread", "texts"))
