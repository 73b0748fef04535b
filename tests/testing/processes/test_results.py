"""A `Cluster` carries results and rejections as a client does."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any, Generic, TypeVar

import pytest
from pydantic import BaseModel

from mosaik import Machine, Rejected, command, query
from mosaik.errors import CodecError
from mosaik.protocol.clients.outcome_codec import OutcomeCodec
from mosaik.testing import Cluster, RequestFailed
from mosaik.testing.processes.results import ResultReader

T = TypeVar("T")


class Page(BaseModel, Generic[T]):
    items: list[T]


@dataclass
class Table:
    """It has the name of a class that needs no declaration."""

    seats: int


class Full(Rejected):
    pass


class Book(Machine, name="book"):
    @command
    def page(self, is_full: bool) -> Page[int]:
        if is_full:
            raise Full(Page[int](items=[2]))
        return Page[int](items=[1])

    @query
    def table(self) -> Table:
        return Table(4)

    @query
    def numbers(self) -> Any:
        return range(3)

    @query
    def share(self, guests: int) -> int:
        return 4 // guests


@pytest.mark.real_time
async def test_node_returns_exactly_what_a_client_can_get(tmp_path: Path) -> None:
    async with Cluster(
        tmp_path,
        nodes=1,
        machine=f"{__name__}:Book",
        path=[Path(__file__).parents[3]],
        consensus={"bootstrap_delay": 0.05},
    ) as cluster:
        node = await cluster.leader()
        assert (await node.execute(Book.page(False)))[1] == Page[int](items=[1])
        assert await node.query(Book.table()) == Table(4)
        with pytest.raises(Full) as caught:
            await node.execute(Book.page(True))
        assert caught.value.args == (Page[int](items=[2]),)
        with pytest.raises(RequestFailed, match="cannot be sent to a client"):
            await node.query(Book.numbers())
        with pytest.raises(RequestFailed, match=r"(?s)return 4 // guests.*at log index \d+"):
            await node.query(Book.share(0))


def test_reader_needs_the_machine_only_for_its_classes() -> None:
    encode, read = OutcomeCodec(Book()).encode_result, ResultReader().read
    assert read(encode({"a": (1,)}), "nowhere:Book") == {"a": (1,)}
    assert type(read(encode(Full("no")), "nowhere:Book")) is Full
    with pytest.raises(CodecError, match="must be able to create that machine"):
        read(encode(Table(4)), "nowhere:Book")
