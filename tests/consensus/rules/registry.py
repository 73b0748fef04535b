"""Rules, and the planted bugs that their scenarios must catch.

A bug consists of one or more changes to the core:

* `returns`, `skips`, `replaces` and `wraps` attach to a whole function, method or property by name. Prefer
  them: they survive any change to that function's body.
* `edits` replaces a piece of source text within one function. It is for a single clause or statement that
  has no name of its own. It raises `LookupError` if the text no longer matches.
"""

from __future__ import annotations

import inspect
import sys
import textwrap
from collections.abc import Callable
from dataclasses import dataclass
from functools import reduce
from types import CodeType, FunctionType
from typing import Any, NamedTuple, ParamSpec, TypeVar, cast

import pytest

from mosaik.consensus import step

__all__ = [
    "RULES",
    "Bug",
    "Change",
    "Edit",
    "Replacement",
    "Rule",
    "bug",
    "edits",
    "replaces",
    "returns",
    "rule",
    "skips",
    "wraps",
]

P = ParamSpec("P")
R = TypeVar("R")

ScenarioFunction = Callable[[], None]
Target = Callable[..., Any] | property


def _function_of(target: Target) -> FunctionType:
    function = target.fget if isinstance(target, property) else target
    return cast("FunctionType", getattr(function, "__func__", function))


class Replacement(NamedTuple):
    """Another function under the name of ``target``, in the module or class that defines it."""

    target: Target
    substitute: Callable[..., Any]

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        function = _function_of(self.target)
        *path, name = function.__qualname__.split(".")
        owner: object = reduce(getattr, path, sys.modules[function.__module__])
        is_property = isinstance(self.target, property)
        patch.setattr(owner, name, property(self.substitute) if is_property else self.substitute)
        for message_type, handler in step._HANDLERS.items():
            if handler is function:
                patch.setitem(step._HANDLERS, message_type, self.substitute)


class Edit(NamedTuple):
    """The source text ``wrong`` instead of ``right``, in the body of ``target``."""

    target: Target
    right: str
    wrong: str

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        function = _function_of(self.target)
        source = textwrap.dedent(inspect.getsource(function))
        if source.count(self.right) != 1:
            # An AssertionError would look like a bug that was caught.
            raise LookupError(
                f"{function.__qualname__} no longer contains {self.right!r} exactly once; "
                "move the bug to where the rule is implemented now"
            )
        source = source.replace(self.right, self.wrong)
        compiled = compile(source, function.__code__.co_filename, "exec")
        codes = [each for each in compiled.co_consts if isinstance(each, CodeType)]
        (code,) = [each for each in codes if each.co_name == function.__name__]
        patch.setattr(function, "__code__", code)


Change = Replacement | Edit


def replaces(target: Callable[P, R], substitute: Callable[P, R]) -> Replacement:
    """Replace a function with another of the same signature."""
    return Replacement(target, substitute)


def wraps(target: Callable[P, R], wrap: Callable[[Callable[P, R]], Callable[P, R]]) -> Replacement:
    """Replace a function with ``wrap(original)``, to falsify its arguments or its result."""
    return Replacement(target, wrap(target))


def returns(target: Target, value: object) -> Replacement:
    """Make a function always return ``value``."""

    def constant(*_: object, **__: object) -> object:
        return value

    return Replacement(target, constant)


def skips(target: Target) -> Replacement:
    """Make a function do nothing."""
    return returns(target, None)


def edits(target: Target, right: str, wrong: str) -> Edit:
    """Replace the only occurrence of ``right`` in a function's source."""
    return Edit(target, right, wrong)


class Bug(NamedTuple):
    """A violation of a rule. If it has several changes, none of them is enough alone."""

    name: str
    changes: tuple[Change, ...]

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        for change in self.changes:
            change.plant(patch)


@dataclass(frozen=True)
class Rule:
    """One rule of the core.

    Attributes:
        sentence: What the rule says.
        scenario: A function that fails an assertion if the rule is broken.
        bugs: Ways to break the rule.
    """

    sentence: str
    scenario: ScenarioFunction
    bugs: tuple[Bug, ...]

    @property
    def name(self) -> str:
        return self.scenario.__name__.strip("_").replace("_", " ")


RULES: list[Rule] = []


def bug(name: str, *changes: Change) -> Bug:
    """Return a bug. ``name`` says what the broken core does."""
    return Bug(name, changes)


def rule(sentence: str, *bugs: Bug) -> Callable[[ScenarioFunction], ScenarioFunction]:
    """Register the decorated scenario as the test of a rule."""

    def register(scenario: ScenarioFunction) -> ScenarioFunction:
        RULES.append(Rule(sentence, scenario, bugs))
        return scenario

    return register
