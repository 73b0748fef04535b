"""An end of a stream on the previous release has a channel to one whose item type has gained fields."""

import asyncio
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from bench.commits import wrapper_of
from mosaik import Network
from tests.streams import releases
from tests.streams.releases import KEY, Second, Third

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@asynccontextmanager
async def beside(source: Path, role: str) -> AsyncGenerator[tuple[Network, asyncio.StreamReader]]:
    """Run a node, and an end of the previous release with the type `Second`. Yield that end's output."""
    async with asyncio.timeout(120), Network("releases") as node:
        command = [*wrapper_of(source), sys.executable, releases.__file__, role, "Second"]
        process = await asyncio.create_subprocess_exec(
            *command, node.addresses[0], stdout=asyncio.subprocess.PIPE
        )
        try:
            assert process.stdout is not None
            assert (await process.stdout.readline()).decode().startswith(str(source))
            yield node, process.stdout
        finally:
            process.kill()
            await process.wait()


@pytest.mark.parametrize("of", [Second, Third])
async def test_producer_of_the_previous_release_feeds_the_same_and_a_newer_type(
    previous: Path, of: Any
) -> None:
    async with beside(previous, "producer") as (node, _):
        assert await node.streams().consume(of, name="orders", key=KEY).recv() == of(1)


@pytest.mark.parametrize(
    ("of", "items", "expected"),
    [
        (Second, [Second(1, "a")], ["Second(price=1, note='a')"]),
        (Third, [Third(1, is_urgent=True), Third(2, "a")], ["gap 1", "Second(price=2, note='a')"]),
    ],
    ids=["same", "newer"],
)
async def test_consumer_of_the_previous_release_gets_each_item_unchanged_or_a_gap(
    previous: Path, of: Any, items: list[Any], expected: list[str]
) -> None:
    async with beside(previous, "consumer") as (node, output):
        producer = node.streams().produce(of, name="orders", key=KEY)
        for item in items:
            await producer.send(item)
        for line in expected:
            assert (await output.readline()).decode().strip() == line
