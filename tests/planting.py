"""Planted bugs, which show that a test, a simulator or a conformance rule can fail.

A bug consists of one or more changes to the library, which last for one test:

* `returns`, `skips`, `replaces` and `wraps` attach to a whole function, method or property by name, so
  they survive any change to that function's body.
* `within` limits such changes to the calls that one function makes.
* `Patches` takes a function that makes any other change through `pytest.MonkeyPatch`.

`detection_test` makes the test that each of a file's bugs is detected. The core's tests may also replace
source text, with `tests.consensus.editing`.
"""

import inspect
import sys
from collections.abc import Callable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial, reduce
from types import FunctionType
from typing import Any, NamedTuple, Protocol, cast

import pytest

from mosaik.consensus import step

Plant = Callable[[pytest.MonkeyPatch], None]
Target = Callable[..., Any] | property


def function_of(target: Target) -> FunctionType:
    """Return the plain function behind a method or a property."""
    function = target.fget if isinstance(target, property) else target
    return cast("FunctionType", getattr(function, "__func__", function))


class Replacement(NamedTuple):
    """Another function under the name of ``target``, in the module or class that defines it."""

    target: Target
    substitute: Callable[..., Any]

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        function = function_of(self.target)
        *path, name = function.__qualname__.split(".")
        owner: object = reduce(getattr, path, sys.modules[function.__module__])
        is_property = isinstance(self.target, property)
        patch.setattr(owner, name, property(self.substitute) if is_property else self.substitute)
        for message_type, handler in step._HANDLERS.items():
            if handler is function:
                patch.setitem(step._HANDLERS, message_type, self.substitute)


class Patches(NamedTuple):
    """The changes that a function makes."""

    plant: Plant

    @property
    def name(self) -> str:
        return self.plant.__name__.strip("_").replace("_", " ")


class Change(Protocol):
    """One change to the library."""

    def plant(self, patch: pytest.MonkeyPatch, /) -> None: ...


def replaces[**P, R](target: Callable[P, R], substitute: Callable[P, R]) -> Replacement:
    """Replace a function with another of the same signature."""
    return Replacement(target, substitute)


def wraps[**P, R](
    target: Callable[P, R], wrap: Callable[[Callable[P, R]], Callable[P, R]]
) -> Replacement:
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


def within(target: Callable[..., Any], *changes: Change) -> Replacement:
    """Make changes only while a synchronous function runs, so that other callers are not affected."""

    def changed(*arguments: object, **options: object) -> object:
        with pytest.MonkeyPatch.context() as patch:
            for change in changes:
                change.plant(patch)
            return target(*arguments, **options)

    return Replacement(target, changed)


@dataclass(frozen=True)
class Bug:
    """A planted bug. If it has several changes, none of them is enough alone.

    A subclass adds the check that must detect it.
    """

    name: str
    changes: tuple[Change, ...]

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        for change in self.changes:
            change.plant(patch)


_REGISTERED: list[Bug] = []


def bug(name: str, *changes: Change) -> Bug:
    """Return a bug. ``name`` says what the broken code does."""
    return Bug(name, changes)


def register(new: Bug) -> None:
    """Add a bug to the registry. Its name identifies it among the bugs of its class."""
    assert all(each.name != new.name for each in registered(type(new))), new.name
    _REGISTERED.append(new)


def registered[B: Bug](kind: type[B]) -> list[B]:
    """Return the bugs of one class, in the order in which their modules have registered them."""
    return [each for each in _REGISTERED if isinstance(each, kind)]


def detection_test(
    bugs: Mapping[str, tuple[Callable[..., Any], Change | Bug]],
    *errors: type[BaseException],
    match: str | None = None,
) -> Callable[..., Any]:
    """Return a slow test that plants each bug, and expects its check to fail.

    Assign it to a test's name: ``test_planted_bug_is_detected = detection_test(BUGS)``.

    Args:
        bugs: A check and a bug, by what the broken code does. A check is usually a test. It may be
            asynchronous, and its parameters without defaults name fixtures.
        errors: What a check may raise instead of failing an assertion.
        match: A pattern that the failure must contain.
    """

    def fixtures_of(check):
        parameters = inspect.signature(check).parameters.values()
        return [each.name for each in parameters if each.default is each.empty]

    @contextmanager
    def planted(name, fixtures):
        check, change = bugs[name]
        change.plant(fixtures["monkeypatch"])
        with pytest.raises((AssertionError, pytest.fail.Exception, *errors), match=match):
            yield partial(check, **{each: fixtures[each] for each in fixtures_of(check)})

    def blocking(bug_name, **fixtures):
        with planted(bug_name, fixtures) as check:
            check()

    async def asynchronous(bug_name, **fixtures):
        with planted(bug_name, fixtures) as check:
            if inspect.isawaitable(result := check()):
                await result

    checks = [check for check, _ in bugs.values()]
    test: Any = asynchronous if any(map(inspect.iscoroutinefunction, checks)) else blocking
    # An asynchronous fixture cannot be requested from within a test, so the signature names them all.
    names = ["bug_name", "monkeypatch", *(name for check in checks for name in fixtures_of(check))]
    test.__signature__ = inspect.Signature(
        [inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY) for name in dict.fromkeys(names)]
    )
    return pytest.mark.slow(pytest.mark.parametrize("bug_name", list(bugs))(test))
