"""Settings that remember which of them the program has passed, so that a file can supply the others."""

from collections.abc import Iterable
from dataclasses import InitVar, dataclass, fields, replace
from itertools import takewhile
from typing import Any, Self


@dataclass(frozen=True, kw_only=True)
class Overrides:
    """The base class of such settings. An argument of None counts as not passed."""

    # `dataclasses.replace` passes its changes, and then every other field in order. So this one must be the
    # first: the arguments after it are only copied.
    _passed: InitVar[frozenset[str]] = frozenset()

    def __new__(cls, *_: Any, **arguments: Any) -> Self:
        self = super().__new__(cls)
        given = frozenset(takewhile(lambda name: name != "_passed", arguments))
        unset = {name for name in given if arguments[name] is None}
        object.__setattr__(self, "_passed", given.union(arguments.get("_passed", ())) - unset)
        return self


def passed(settings: Overrides) -> frozenset[str]:
    """Return the names of the settings that the program has passed."""
    names: frozenset[str] = vars(settings)["_passed"]
    return names


def completed[T: Overrides](settings: T, configured: T, *, fixed: Iterable[str] = ()) -> T:
    """Return a copy in which each setting that is neither passed nor ``fixed`` has the configured value."""
    own = passed(settings).union(fixed)
    names = (each.name for each in fields(settings) if each.name not in own)
    return replace(settings, _passed=own, **{name: getattr(configured, name) for name in names})
