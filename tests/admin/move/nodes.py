"""A sole member with two groups, which is started with different `[storage]` settings."""

import asyncio
import re
from pathlib import Path
from typing import Any, Final
from unittest.mock import Mock

import pytest

from mosaik import GroupTerminated, Network
from mosaik.config import Config
from mosaik.errors import UnexpectedStore
from mosaik.machines import Counter
from tests.storage.durability.restarts import KEY, OTHER_KEY, quick
from tests.support.members import Members

JOURNAL: Final = "python://?class=examples.journal:Journal"


def network_of(node: Path, url: str | None, move_from: str | None, **storage: Any) -> Network:
    settings = {"url": url, "move_from": move_from, **storage}
    config = Config.load(arguments={f"storage.{name}": it for name, it in settings.items()})
    return Network("test", data_dir=node, config=config)


def start(
    node: Path,
    url: str | None,
    move_from: str | None = None,
    *,
    groups: int = 2,
    override: Any = None,
    **storage: Any,
) -> list[int]:
    """Run the node, increment the counters of its first ``groups`` groups, and return the counts.

    The program passes ``override`` to ``with_log_storage``.
    """

    async def run() -> list[int]:
        counts: list[int] = []
        async with asyncio.timeout(120), network_of(node, url, move_from, **storage) as network:
            member = await Members(node).add(host=network, storage=override)
            for key in (KEY, OTHER_KEY)[:groups]:
                async with member.join(key=key, consensus=quick(allow_unserved_logs=True)) as group:
                    await group.when().online()
                    counts.append((await group.execute(Counter.Increment(1))).result)
        return counts

    return asyncio.run(run())


def printed_source(node: Path, url: str, move_from: str | None = None) -> str:
    """Start a node that must refuse its store, and return the ``move_from`` that its error shows."""
    with pytest.raises(GroupTerminated) as ended:
        start(node, url, move_from)
    assert isinstance(ended.value.__cause__, UnexpectedStore), ended.value
    [source] = re.findall('`move_from = "(.*?)"`', str(ended.value))
    return str(source)


def interrupt(step: str, node: Path, url: str, move_from: str) -> None:
    """Begin a move that ends when it calls the function ``step`` of its module."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"mosaik.admin.move.{step}", Mock(side_effect=InterruptedError))
        with pytest.raises(InterruptedError):
            start(node, url, move_from)
