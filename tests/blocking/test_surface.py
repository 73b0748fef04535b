"""The blocking classes have the members and the signatures of the asynchronous ones."""

import inspect
import re
from annotationlib import Format
from importlib import import_module
from typing import Any, Final, get_args, get_type_hints

import pytest

import mosaik
from mosaik import blocking, collections, coordination, streams
from mosaik.blocking.handle import Attribute, Handle
from mosaik.groups import builder, manager, when
from mosaik.protocol.operators import tasks, timers

ASYNC_MODULES: Final = (
    coordination,
    collections,
    builder,
    manager,
    when,
    tasks,
    timers,
    streams,
    mosaik,
)
#: Members that hand out objects of the event loop, or that only the library calls.
ONLY_ASYNC: Final = {
    "Group": {"bonds", "while_leader"},
    "Groups": {"close", "join", "validators"},
    "Network": {"discovery", "register", "transport"},
    "Streams": {"accept", "close", "validators"},
}
#: Python's mutable collections, the way to the asynchronous API, and a replacement for `asyncio.timeout`.
ONLY_BLOCKING: Final = {
    "Dict": {"pop", "popitem", "setdefault", "update"},
    "Network": {"run"},
    "Set": {"add", "pop", "remove"},
    "Vec": {"append", "remove", "reverse"},
    "Watch": {"poll"},
}
#: Members that gain a ``timeout`` argument.
WITH_TIMEOUT: Final = {"when", "lost", "wait", "recv"}
PROTOCOLS: Final = {
    "__aenter__": "__enter__",
    "__aexit__": "__exit__",
    "__aiter__": "__iter__",
    "__anext__": "__next__",
} | {name: name for name in ("__contains__", "__getitem__", "__iter__", "__len__", "__reversed__")}
#: The classes that applications construct themselves.
CONSTRUCTED: Final = {"Client", "Election", "KV", "Lock", "Network"}


def pairs() -> dict[str, tuple[type[Any], type[Any]]]:
    found: dict[str, tuple[type[Any], type[Any]]] = {}
    for part in ("client", "collections", "coordination", "group", "network", "streams"):
        module = import_module(f"mosaik.blocking.{part}")
        for name, cls in inspect.getmembers(module, inspect.isclass):
            if cls.__module__ == module.__name__ and Handle in cls.__mro__ and name[0] != "_":
                home = next(each for each in ASYNC_MODULES if hasattr(each, name))
                found[name] = cls, getattr(home, name)
    return found


PAIRS: Final = pairs()


def members(cls: type[Any]) -> set[str]:
    names = {PROTOCOLS.get(name, name) for name in dir(cls)}
    return {name for name in names if name in PROTOCOLS.values() or name[0] != "_"}


def shape(function: Any) -> list[tuple[object, ...]]:
    """Return the parameters and the result, without what makes them asynchronous."""

    def plain(annotation: object) -> str:
        text = re.sub(r"\b[a-z_]+\.|Async", "", str(annotation))
        text = re.sub(r"^(?:Pending|Awaitable)\[(.*)\]$", r"\1", text)
        text = text.replace("Iterable[C] | Iterable[C]", "Iterable[C]")
        return text.replace("Generator[bytes, None]", "Generator[bytes]")

    signature = inspect.signature(function, annotation_format=Format.STRING)
    listed = [p for p in signature.parameters.values() if p.name != "self"]
    return [
        (plain(signature.return_annotation),),
        *((p.name, p.kind, p.default, plain(p.annotation)) for p in listed),
    ]


def test_every_async_handle_has_a_blocking_form() -> None:
    for module in (coordination, collections):
        for name in set(module.__all__) - {"Target"}:
            cls = getattr(module, name)
            methods = inspect.getmembers_static(cls, inspect.iscoroutinefunction)
            if methods:
                assert name in blocking.__all__


@pytest.mark.parametrize("name", PAIRS)
def test_blocking_class_has_the_members_of_the_async_one(name: str) -> None:
    ours, theirs = PAIRS[name]
    assert members(theirs) - members(ours) == ONLY_ASYNC.get(name, set())
    extra = members(ours) - members(theirs) - set(PROTOCOLS.values())
    # The async classes set some attributes in their constructors.
    attributes = {each for each in extra if isinstance(getattr(ours, each), Attribute | property)}
    assert extra - attributes == ONLY_BLOCKING.get(name, set())


@pytest.mark.slow_variants
@pytest.mark.parametrize("name", PAIRS)
def test_blocking_members_have_the_signatures_of_the_async_ones(name: str) -> None:
    ours, theirs = PAIRS[name]
    shared = (members(ours) & members(theirs)) - set(PROTOCOLS.values())
    for member in shared | ({"__init__"} if name in CONSTRUCTED else set[str]()):
        mine, other = getattr(ours, member), getattr(theirs, member)
        if isinstance(mine, Attribute):
            assert get_args(vars(mine)["__orig_class__"]) == (get_type_hints(other.fget)["return"],)
        elif isinstance(mine, property):
            assert shape(mine.fget) == shape(other.fget), member
        elif member in WITH_TIMEOUT:
            assert shape(mine)[-1][0] == "timeout"
            assert shape(mine)[1:-1] == shape(other)[1:], member
        elif member == "subscribed":  # It blocks, so the refinement is an argument.
            assert [each[0] for each in shape(mine)[1:]] == ["refine"]
        elif callable(mine):
            assert not inspect.iscoroutinefunction(mine)
            assert shape(mine) == shape(other), member


def test_watch_function_has_the_signature_of_the_async_one() -> None:
    assert shape(blocking.watch) == shape(coordination.watch)
