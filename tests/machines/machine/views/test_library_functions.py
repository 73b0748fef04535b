"""A function of a library gives Python's answer for a view, or an error with the remedy."""

import operator
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from copy import deepcopy
from dataclasses import asdict, astuple, dataclass
from typing import Any, Final

import msgspec
import pytest

from mosaik import Table
from tests.machines.machine.evaluation.replicas import Replicas


@dataclass
class Box:
    it: Any


CONTAINERS: Final[dict[str, tuple[Any, Any]]] = {
    "dict": (dict[str, Box], {"a": Box(1)}),
    "ordered": (OrderedDict[str, int], OrderedDict(a=1)),
    "default": (defaultdict[str, int], defaultdict(int, a=1)),
    "counter": (Counter[str], Counter("aab")),
    "table": (Table[str, int], Table({"a": 1})),
    "set": (set[str], {"a", "b"}),
    "deque": (deque[str], deque("ab")),
}


def outcome_of(function: Callable[[Any], Any], argument: Any) -> Any:
    try:
        result = function(argument)
    except (TypeError, AttributeError, NotImplementedError) as error:
        return type(error)
    return type(result).__name__, result


@pytest.mark.parametrize("name", CONTAINERS)
def test_view_has_every_method_of_its_real_type(name: str) -> None:
    of, value = CONTAINERS[name]
    seen: list[str] = []
    Replicas(it=(of, value)).read(lambda self: seen.extend(dir(type(self.it))))
    methods = {it for it in dir(type(value)) if callable(getattr(value, it))}
    assert methods - {*seen, "__class_getitem__"} == set()


@pytest.mark.skipif(sys.version_info < (3, 15), reason="Counter has no ^")
def test_view_of_a_counter_has_the_symmetric_difference() -> None:
    replicas, other, seen = Replicas(it=CONTAINERS["counter"]), Counter("abc"), []

    def change(self: Any) -> None:
        seen.extend([self.it ^ other, other ^ self.it])
        self.it ^= other

    replicas.changes(change)
    replicas.read(lambda self: seen.append(self.it.copy()))
    assert seen == [Counter("ac")] * 3


@pytest.mark.parametrize("name", CONTAINERS)
def test_function_that_rebuilds_a_container_gives_the_answer_of_python(name: str) -> None:
    of, value = CONTAINERS[name]
    functions: list[Callable[[Any], Any]] = [
        lambda it: asdict(Box(it)),
        lambda it: astuple(Box(it)),
        lambda it: type(it)(),
        lambda it: type(it)(it),
        lambda it: operator.methodcaller("fromkeys", "a")(type(it)),
    ]
    seen: list[Any] = []
    Replicas(it=(of, value)).read(
        lambda self: seen.extend(outcome_of(f, self.it) for f in functions)
    )
    assert seen == [outcome_of(function, value) for function in functions]


@pytest.mark.parametrize("name", CONTAINERS)
def test_operator_function_gives_the_answer_of_python_or_the_remedy(name: str) -> None:
    of, value = CONTAINERS[name]
    lefts = [{"a", "c"}, frozenset("ac"), ["c"], deque("c"), {"c": 1}, Counter("ac")]
    names = [start + it for start in ("", "i") for it in ("add", "sub", "xor", "concat")]

    def apply(function: Any, left: Any, right: Any) -> Any:
        try:
            result = function(left := deepcopy(left), right)
        except (TypeError, AttributeError, KeyError, ValueError) as error:
            return "remedy" if "copy()" in str(error) else type(error)
        # The order in which a set is iterated is not Python's.
        return [Counter(it) for it in (left, result)], result is left

    def check(machine: Any) -> None:
        for function in (getattr(operator, it) for it in (*names, "or_", "ior", "and_", "iand")):
            for left in lefts:
                seen = apply(function, left, machine.it)
                assert seen in ("remedy", apply(function, left, value)), (function, left)

    Replicas(it=(of, value)).read(check)


@pytest.mark.parametrize("name", CONTAINERS)
def test_error_that_names_the_class_of_a_view_gets_the_remedy(name: str) -> None:
    with pytest.raises(TypeError, match=r"pass its copy\(\)"):
        Replicas(it=CONTAINERS[name]).read(lambda self: msgspec.json.encode(self.it))
