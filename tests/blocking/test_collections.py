"""The blocking collections behave as Python's own, with one command per operation."""

from collections.abc import Callable, MutableMapping, MutableSequence, MutableSet
from typing import Any, Final, cast

import pytest

from mosaik.blocking import Dict, Network, Set, Vec
from mosaik.collections import OpenOptions
from mosaik.errors import QueryOffline
from tests.blocking.support import ALONE, KEY

OPTIONS: Final[OpenOptions] = {"key": KEY, "consensus": ALONE}


def outcome(target: Any, name: str, arguments: list[Any]) -> object:
    try:
        result = getattr(target, name)(*arguments)
    except (KeyError, IndexError, ValueError) as error:
        return next(it for it in (KeyError, IndexError, ValueError) if it in type(error).__mro__)
    return "itself" if result is target else result


def compare(ours: Any, plain: Any, view: Callable[[Any], Any], *steps: tuple[Any, ...]) -> None:
    def submitted() -> int:
        return int(ours.group.inspect().activity.counters.proposals_applied)

    ours.clear()  # This opens the session.
    for name, *arguments in steps:
        before = submitted()
        assert outcome(ours, name, arguments) == outcome(plain, name, arguments), name
        assert (view(ours), submitted()) == (view(plain), before + 1), name


@pytest.mark.slow
def test_dict_matches_a_dict_also_with_none_as_a_value(network: Network) -> None:
    with Dict.writer(network, "dict", str, cast("type[object]", int | None), **OPTIONS) as ours:
        assert isinstance(ours, MutableMapping)
        compare(
            ours,
            {},
            lambda each: list(each.items()),
            ("popitem",),
            ("update", {"a": 1, "b": None, "c": 3}),
            ("update", [("d", 4), ("a", 5)]),
            *[("setdefault", key, 7) for key in "abe"],
            ("__setitem__", "f", None),
            *[("popitem",)] * 2,
            *[("pop", "b")] * 2,
            ("pop", 5, "absent"),
            *[("__delitem__", "a")] * 2,
        )


def test_reads_raise_until_the_state_is_loaded(network: Network) -> None:
    with Dict.reader(network, "no writer", str, int, **OPTIONS) as ours:
        for read in (
            len,
            list,
            dict,
            lambda it: it.get("a"),
            lambda it: "a" in it,
            lambda it: it.version,
        ):
            with pytest.raises(QueryOffline, match="has not loaded its state"):
                read(ours)
        assert "not loaded" in repr(ours)


def test_vec_matches_a_list(network: Network) -> None:
    with Vec.writer(network, "vec", int, **OPTIONS) as ours:
        assert isinstance(ours, MutableSequence)
        compare(
            ours,
            [],
            list,
            ("pop",),
            ("__iadd__", [5, 0, 5, 2, 9, 8]),
            ("append", 7),
            *[("insert", index, 1) for index in (-99, 2, 99)],
            *[("__setitem__", index, 4) for index in (-1, 99)],
            *[("__delitem__", index) for index in (0, 99)],
            ("pop", 1),
            ("pop",),
        )


def test_set_matches_a_set(network: Network) -> None:
    with Set.writer(network, "set", int, **OPTIONS) as ours:
        assert isinstance(ours, MutableSet)
        compare(
            ours,
            set[int](),
            set,
            ("add", 1),
            ("__ior__", {2, 3, 4, 5}),
            ("__isub__", {2, 9, "text"}),
            ("__isub__", {3, 4}),
            *[("remove", value) for value in (1, 1, "text")],
            *[("pop",)] * 2,
        )


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("kind", "name", "arguments"),
    [
        (Vec, "remove", [1]),
        (Vec, "reverse", []),
        (Vec, "__setitem__", [slice(1), [3]]),
        (Vec, "__delitem__", [slice(1)]),
        (Set, "__iand__", [{1}]),
        (Set, "__ixor__", [{1}]),
    ],
)
def test_operation_without_an_atomic_command_is_refused(
    network: Network, kind: Any, name: str, arguments: list[Any]
) -> None:
    with kind.writer(network, name, int, **OPTIONS) as ours:
        ours.extend([1, 2])
        with pytest.raises(TypeError, match="would not be atomic"):
            getattr(ours, name)(*arguments)
        assert list(ours) == [1, 2]
