"""Equal decimals may have different encodings, so only a collection that has data may use them as keys."""

from dataclasses import dataclass
from decimal import Decimal

import pytest

from mosaik.collections import Dict, PriorityQueue, Set
from mosaik.collections.replica.table import Put
from mosaik.errors import ConfigError, Offline
from tests.support.fakes import KEY, fast
from tests.support.members import Settings

NODE = Settings(network={"name": "app"})
ALONE = {"key": KEY, "storage": "sqlite", "consensus": fast(bootstrap_delay=0.01)}
PRICE = Decimal("1.5")


@dataclass(frozen=True)
class Level:
    price: Decimal


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "types", "arguments"),
    [
        (Dict, (Decimal, int), (PRICE, 1)),
        (Dict, (tuple[str, Decimal | None], int), (("a", PRICE), 1)),
        (Set, (Level,), (Level(PRICE),)),
        (PriorityQueue, (int, Decimal, int), (1, PRICE, 1)),
    ],
)
async def test_new_collection_refuses_decimal_keys(members, kind, types, arguments):
    network = (await members.add(NODE)).network
    for _ in range(2):  # The log of the first attempt does not count.
        async with kind.writer(network, "book", *types, **ALONE) as book:
            with pytest.raises(ConfigError, match=r"'book' cannot be created.*Decimal.*use an int"):
                await book.insert(*arguments)
            with pytest.raises(ConfigError, match="Decimal"):
                await book.when().online()
    async with Dict.writer(network, "book", int, Decimal, **ALONE) as book:
        await book.insert(150, PRICE)
        assert book[150] == PRICE


@pytest.mark.slow
async def test_existing_collection_with_decimal_keys_works_also_on_a_new_node(members):
    first = await members.add(NODE)
    async with Dict.writer(first.network, "book", Decimal, int, **ALONE) as book:
        await book.group.execute(Put(book._keys.encode(PRICE), book._values.encode(10)))
    async with Dict.writer(first.network, "book", Decimal, int, **ALONE) as book:
        await book.insert(Decimal("1.50"), 5)
        second = await members.add(network={"name": "app", "bootstrap": first.addresses})
        async with Dict.reader(second.network, "book", Decimal, int, **ALONE) as copy:
            await copy.when().online()
            assert (copy[PRICE], copy[Decimal("1.50")]) == (10, 5)
        await book.clear()
        await book.insert(PRICE, 1)


async def test_write_is_offline_while_it_is_unknown_whether_the_collection_is_new(members):
    network = (await members.add(NODE)).network
    options = {"key": KEY, "consensus": fast(bootstrap_expect=3), "timeout": 1}
    async with Set.writer(network, "prices", Decimal, **options) as prices:
        with pytest.raises(Offline, match="nothing was written"):
            await prices.insert(PRICE)
