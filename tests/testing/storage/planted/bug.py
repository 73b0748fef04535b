"""The definition and the registry of planted bugs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from mosaik.storage.store.batch import _BatchError

__all__ = ["BUGS", "Bug", "Original", "caught_by", "missing_check"]

#: A replacement function. It receives the original function, followed by the call's arguments.
Replacement = Callable[..., Any]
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
    message: str
    name: str
    replacement: Replacement
    targets: tuple[tuple[Any, str], ...]

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        """Patch the bug in."""
        for owner, name in self.targets:
            patch.setattr(owner, name, _wrap(getattr(owner, name), self.replacement))


def _wrap(original: Original, replacement: Replacement) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        return replacement(original, *args, **kwargs)

    return call


BUGS: list[Bug] = []


def caught_by(
    rule: str, message: str, *targets: tuple[Any, str]
) -> Callable[[Replacement], Replacement]:
    """Register the decorated function as a replacement for `targets` that `rule` must catch."""

    def register(replacement: Replacement) -> Replacement:
        name = f"{rule}-{replacement.__name__.replace('_', '-')}"
        BUGS.append(Bug(rule, message, name, replacement, targets))
        return replacement

    return register


def missing_check(
    rule: str,
    case: str,
    target: tuple[Any, str],
    condition: Callable[..., bool],
    accept: Callable[..., Any],
) -> None:
    """Register a bug that accepts one kind of invalid batch.

    Args:
        rule: The id of the rule that must catch it.
        case: The rule's name for that kind of batch, as in "a batch with ...".
        target: The method of the batch planner that rejects it.
        condition: Tells from the method's arguments whether the batch is of that kind.
        accept: Runs in place of the method for such a batch.
    """

    def replacement(original: Original, *args: Any, **kwargs: Any) -> Any:
        try:
            return original(*args, **kwargs)
        except _BatchError:
            if not condition(*args):
                raise
            return accept(*args)

    name = f"{rule}-accepts-{case.replace(' ', '-')}"
    BUGS.append(Bug(rule, f"a batch with {case} should raise", name, replacement, (target,)))
