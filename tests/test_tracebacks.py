"""The likely mistakes of a first program print one traceback, and keep a cause from the user's own code."""

import socket
import sys
import traceback
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from inspect import isawaitable
from pathlib import Path
from typing import Any

import pytest

from mosaik import GroupKey, GroupTerminated, Machine, Network, command, query
from mosaik.collections import Dict
from mosaik.errors import ConfigError, MosaikError, StorageError
from mosaik.state_machine.protocol.factory import create_machine
from mosaik.storage import registry
from tests.support.fakes import FakeStore
from tests.support.members import SERVING, Members


@dataclass
class Item:
    count: int

    def __post_init__(self) -> None:
        if self.count < 0:
            raise ValueError("the count is negative")


class Tally(Machine, name="tally"):
    @command
    def add(self, amount: int) -> None:
        pass

    @command
    def put(self, item: Item) -> None:
        pass

    @query
    def price(self, item: Item) -> int:
        return item.count


#: The mistakes are meant.
TALLY: Any = Tally


async def error_of(mistake: Callable[[], object]) -> MosaikError:
    async def make() -> None:
        if isawaitable(result := mistake()):
            await result

    with pytest.raises(MosaikError) as raised:
        await make()
    return raised.value


def count_tracebacks(error: BaseException) -> int:
    return "".join(traceback.format_exception(error)).count("Traceback (most recent call last)")


@pytest.fixture(params=["group", "client"])
async def handle(request: pytest.FixtureRequest, members: Members) -> AsyncIterator[Any]:
    member = await members.start(SERVING, machine=Tally)
    async with member.client(Tally()) as client:
        yield client if request.param == "client" else member.group


async def test_wrong_call_has_no_cause(handle: Any) -> None:
    mistakes: dict[str, Callable[[], object]] = {
        "Expected `int`": lambda: handle.execute(TALLY.add("1")),
        "Expected `object`": lambda: handle.execute_many([TALLY.add(1), TALLY.put(1)]),
        "type object": lambda: handle.execute(TALLY.add(object())),
        "call it with its arguments": lambda: handle.execute(TALLY.add),
        "pass it to query": lambda: handle.execute(TALLY.price(Item(1))),
        "pass it to execute": lambda: handle.query(TALLY.add(1)),
        "is not a query": lambda: handle.query(TALLY.price("1")),
        "unknown consistency": lambda: handle.query(TALLY.price(Item(1)), "strog"),
    }
    for text, mistake in mistakes.items():
        error = await error_of(mistake)
        assert text in str(error)
        assert (error.__cause__, count_tracebacks(error)) == (None, 1), text


async def test_wrong_call_keeps_only_the_error_of_the_users_validator(handle: Any) -> None:
    item = Item(1)
    item.count = -1
    for mistake in (
        lambda: handle.execute(TALLY.put(item)),
        lambda: handle.query(TALLY.price(item)),
    ):
        error = await error_of(mistake)
        assert repr(error.__cause__) == "ValueError('the count is negative')"
        assert count_tracebacks(error) == 2


async def test_wrong_value_for_a_collection_has_no_cause(members: Members) -> None:
    network = (await members.add(SERVING)).network
    async with Dict.writer(network, "ages", str, int, key=GroupKey.generate()) as ages:
        wrong: Any = "old"
        assert count_tracebacks(await error_of(lambda: ages.insert("a", wrong))) == 1


@pytest.mark.parametrize("annotation", [socket.socket, list[int] | set[int], "Undefined"])
def test_unusable_annotation_has_no_cause(annotation: object) -> None:
    def take(self: Machine, value: object) -> None:
        pass

    take.__annotations__ = {"value": annotation, "return": None}
    with pytest.raises(ConfigError, match="argument 'value'") as raised:
        type("Taker", (Machine,), {"take": command(take)}, name="taker")
    assert count_tracebacks(raised.value) == 1


@pytest.mark.parametrize(
    ("url", "cause"), [("sqllite", StorageError), ("sqlite://?a=1", ConfigError)]
)
async def test_wrong_storage_url_has_its_cause_without_frames(
    url: str, cause: type, members: Members
) -> None:
    error = await error_of(lambda: members.start(storage=url))
    assert (type(error), type(error.__cause__)) == (GroupTerminated, cause)
    assert count_tracebacks(error) == 1


async def test_missing_extra_gives_one_traceback(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [it for it in sys.modules if it.startswith("mosaik.storage.backends.lmdb.")]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "lmdb", None)
    # An earlier test may have put the backend into the cache.
    monkeypatch.setattr(registry, "_load_plugin", registry._load_plugin.__wrapped__)
    error = await error_of(lambda: members.start(storage="lmdb"))
    assert "pip install 'mosaik-raft[lmdb]'" in str(error)
    assert count_tracebacks(error) == 1


async def test_error_that_a_store_raises_keeps_its_frames(members: Members) -> None:
    store = FakeStore()
    store.refuse_open = ConfigError("the store's own complaint")
    error = await error_of(lambda: members.start(storage=store))
    assert "raise self.hooks.refuse_open" in "".join(traceback.format_exception(error))


@pytest.mark.parametrize("text", [None, "[network", "[network]\nname = 3"])
async def test_wrong_configuration_file_has_no_cause(text: str | None, tmp_path: Path) -> None:
    path = tmp_path / "mosaik.toml"
    if text is not None:
        path.write_text(text)
    assert count_tracebacks(await error_of(lambda: Network.from_config(path))) == 1


async def test_wrong_key_file_or_data_directory_gives_one_traceback(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    async with Network("app", data_dir=tmp_path / "used"):
        for mistake in (
            lambda: GroupKey.from_file(tmp_path / "missing"),
            Network("app", data_dir=tmp_path / "file").start,
            Network("app", data_dir=tmp_path / "used").start,
        ):
            assert count_tracebacks(await error_of(mistake)) == 1


@pytest.mark.parametrize(
    ("source", "cause"), [("", type(None)), ("1 / 0", ZeroDivisionError), ("def", SyntaxError)]
)
def test_machine_that_cannot_be_created_keeps_only_a_cause_from_its_module(
    source: str, cause: type, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = f"machine_with_{cause.__name__}"
    (tmp_path / f"{module}.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)  # pyright: ignore[reportUnknownMemberType]
    with pytest.raises(ConfigError) as raised:
        create_machine(f"{module}:Tally")
    assert type(raised.value.__cause__) is cause
