"""The definition and the registry of planted bugs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from mosaik.storage.store.batch import _BatchError

__all__ = ["BUGS", "Bug", "Original", "forgiven", "found_by"]

#: A replacement function. It receives the original function, followed by the call's arguments.
Instead = Callable[..., Any]
Original = Callable[..., Any]


class Bug(NamedTuple):
    """A planted bug and the rule that must catch it.

    Attributes:
        rule: The id of the rule that must fail.
        message: Text that the failure message must contain.
        name: The test id.
        replacement: The faulty function.
        targets: The functions to replace, each as its class or module and its name.
    """

    rule: str
    says: str
    name: str
    instead: Instead
    places: tuple[tuple[Any, str], ...]

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        """Patch the bug in."""
        for owner, name in self.places:
            patch.setattr(owner, name, _wrapped(getattr(owner, name), self.instead))


def _wrapped(original: Original, instead: Instead) -> Callable[..., Any]:
    def call(*given: Any, **named: Any) -> Any:
        return instead(original, *given, **named)

    return call


BUGS: list[Bug] = []


def found_by(rule: str, says: str, *places: tuple[Any, str]) -> Callable[[Instead], Instead]:
    """Register the decorated function as a replacement for `targets` that `rule` must catch."""

    def register(instead: Instead) -> Instead:
        name = f"{rule}-{instead.__name__.replace('_', '-')}"
        BUGS.append(Bug(rule, says, name, instead, places))
        return instead

    return register


def forgiven(
    rule: str, says: str, place: tuple[Any, str], reason: str, instead: Callable[..., Any]
) -> None:
    """Lists the bug that a batch is taken which should be refused for this reason."""

    def check(original: Original, *given: Any, **named: Any) -> Any:
        try:
            return original(*given, **named)
        except _BatchError as misfit:
            if reason not in str(misfit):
                raise
            return instead(*given)

    name = f"{rule}-forgives-{says.rpartition('with ')[2].strip().replace(' ', '-')}"
    BUGS.append(Bug(rule, says, name, check, (place,)))
