"""Every collection behaves like the plain Python structure, through restarts and snapshots."""

import asyncio
import copy
import tempfile
from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik import Applied, Network, SnapshotPolicy
from mosaik.collections import base
from mosaik.encoding.codec import Codec
from mosaik.errors import Rejected
from mosaik.machines import ApplyContext, StateMachine
from mosaik.primitives.position import Cursor
from mosaik.replica.state import GroupState
from tests.collections.models import CASES, Case
from tests.support.fakes import KEY, fast
from tests.support.members import Members

Step = tuple[str, tuple[Any, ...]]
#: Opens the collection with the state that it had when it was closed.
Start = Callable[[], AbstractAsyncContextManager[Any]]

every_case = pytest.mark.parametrize("case", CASES, ids=[case.name for case in CASES])


def scripts(case: Case, length: int) -> st.SearchStrategy[list[Step]]:
    steps = case.writes | {"snapshot": (), "restart": ()}
    each = [st.tuples(st.just(name), st.tuples(*arguments)) for name, arguments in steps.items()]
    return st.lists(st.one_of(each), min_size=length, max_size=length)


class DirectGroup:
    """A stand-in for a group: a log in a list, applied at once."""

    def __init__(self, case: Case) -> None:
        self.case = case
        self.log: list[bytes] = []
        self.saved: tuple[int, list[bytes]] | None = None

    @asynccontextmanager
    async def start(self) -> AsyncGenerator[Any]:
        with patch.object(base, "_join", self.join):
            handle = self.case.open(Mock(spec=Network), "model", *self.case.types, key=KEY)
        if self.saved:
            self.machine.restore(self.saved[1])
            await asyncio.sleep(0)
        for index in range(self.saved[0] if self.saved else 0, len(self.log)):
            self.apply(index + 1)
        self._running.state.loaded.set(True)
        yield handle

    def join(self, *arguments: Any) -> DirectGroup:
        self.machine: StateMachine[Any, Any, Any] = arguments[3]
        self._running = SimpleNamespace(machine=self.machine, state=GroupState())
        self.commands = Codec[Any](self.machine.command_type)
        self.results = Codec[Any](self.machine.result_type)
        return self

    def apply(self, index: int) -> Any:
        command = self.commands.decode(self.log[index - 1])
        result = self.machine.apply(command, ApplyContext(Cursor(1, index), 0, b""))
        return self.results.decode(self.results.encode(result))

    async def execute(self, command: Any, timeout: float) -> Applied[Any]:
        self.log.append(self.commands.encode(command))
        return Applied(len(self.log), self.apply(len(self.log)))

    async def snapshot(self) -> None:
        self.saved = len(self.log), list(self.machine.snapshot())
        # Members compare digests, so a replica that was never restored must write the same bytes.
        self.machine.reset()
        for index in range(len(self.log)):
            self.apply(index + 1)
        assert list(self.machine.snapshot()) == self.saved[1]


async def check_write(real: Any, model: Any, name: str, arguments: tuple[Any, ...]) -> None:
    before, version = copy.deepcopy(model.plain), real.version
    keywords = {"inclusive": arguments[2]} if name == "remove_range" else {}
    write = getattr(real, name)(*arguments[: len(arguments) - len(keywords)], **keywords)
    try:
        expected = getattr(model, name)(*arguments)
    except (IndexError, ValueError, Rejected) as error:
        with pytest.raises(type(error)) as raised:
            await write
        assert isinstance(raised.value, Rejected)
    else:
        result = await write
        assert result == expected
        assert isinstance(result, bool) == isinstance(expected, bool)
    if model.plain != before:
        assert real.version > version
    elif name != "extend":  # The items of one batch may undo each other.
        assert real.version == version


async def run(start: Start, model: Any, script: list[Step]) -> None:
    steps, version = iter([*script, ("restart", ())]), 0
    while True:
        async with start() as real:
            model.check(real)
            assert real.version == version
            for name, arguments in steps:
                if name == "restart":
                    break
                if name == "snapshot":
                    await real.group.snapshot()
                else:
                    await check_write(real, model, name, arguments)
                model.check(real)
                assert len(real) == len(model.plain)
            else:
                return
            version = real.version


@pytest.mark.slow
@every_case
@settings(max_examples=25, deadline=None)
@given(data=st.data())
def test_machine_matches_the_plain_structure(case: Case, data: st.DataObject) -> None:
    asyncio.run(run(DirectGroup(case).start, case.model(), data.draw(scripts(case, 25))))


@pytest.mark.slow
@every_case
@settings(max_examples=3, deadline=None)
@given(data=st.data(), storage=st.sampled_from(["sqlite", "lmdb"]))
def test_durable_group_matches_the_plain_structure(
    case: Case, data: st.DataObject, storage: str
) -> None:
    options = {
        "key": KEY,
        "storage": storage,
        "consensus": fast(bootstrap_expect=1, bootstrap_delay=0.01),
        "snapshots": SnapshotPolicy(keep=1),
    }

    @asynccontextmanager
    async def start() -> AsyncGenerator[Any]:
        async with Members(Path(directory)) as members:
            member = await members.add(network={}, memory_links=True)
            async with case.open(member.network, "model", *case.types, **options) as handle:
                await handle.when().online()
                yield handle

    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(run(start, case.model(), data.draw(scripts(case, 15))))
