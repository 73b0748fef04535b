"""Each member's backend and the size of its log, in the status."""

import asyncio
import threading
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest

from mosaik.cli.output import format_members
from mosaik.services.status.resources import ResourceWatch
from tests.storage.adapter.stores import DictStore
from tests.support.members import Members
from tests.support.probes import replica_of
from tests.waiting import until


class Sized(DictStore):
    def __init__(self) -> None:
        super().__init__()
        self.may_answer = threading.Event()

    def size(self) -> int:
        self.calls.append("size")
        self.may_answer.wait(60)
        return 2048


@asynccontextmanager
async def watching(members: Members) -> AsyncGenerator[None]:
    watch = ResourceWatch([replica_of(each.group) for each in members])
    watch.start()
    try:
        yield
    finally:
        await watch.close()


@pytest.mark.slow
async def test_status_shows_the_backend_and_size_of_each_member(members: Members) -> None:
    [first] = await members.form(1)
    sized = Sized()
    sized.may_answer.set()
    for storage in (sized, DictStore()):
        await members.start(storage=storage)
    async with watching(members):
        await asyncio.sleep(3)
        report = await first.group.inspect()
    assert report.log is not None
    assert report.log.size
    found = {each.backend: each.log_bytes for each in report.members}
    assert found == {"sqlite": report.log.size, "Sized": 2048, "DictStore": None}
    assert " Sized 2.0 KiB " in " ".join(" ".join(format_members(report)).split())
    assert sized.calls.count("size") == 1


async def test_status_answers_while_size_hangs(members: Members) -> None:
    sized = Sized()
    [member] = await members.form(1, storage=sized)
    async with watching(members):
        await until(lambda: "size" in sized.calls)
        report = await member.group.inspect()
        sized.may_answer.set()
    assert [(each.backend, each.log_bytes) for each in report.members] == [("Sized", None)]
