"""The blocking `Dict` behaves as Python's own, with one command per operation."""

from __future__ import annotations

from collections.abc import Callable, MutableMapping
from typing import Any, Final, cast

from mosaik.blocking import Dict, Network
from mosaik.collections import OpenOptions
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
