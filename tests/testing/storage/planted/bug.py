"""A planted bug that a conformance rule must catch."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from mosaik.storage.framework.batch import _BatchError
from tests.planting import Bug, Patches, register

#: A replacement function. It receives the original function, followed by the call's arguments.
Replacement = Callable[..., Any]
Original = Callable[..., Any]


@dataclass(frozen=True)
class StorageBug(Bug):
    """A bug in the storage framework, the id of the rule that must fail, and a part of its message."""

    rule: str
    message: str


def _replace(target: tuple[Any, str], replacement: Replacement) -> Patches:
    """Replace a function, given as its class or module and its name."""

    def plant(patch: pytest.MonkeyPatch) -> None:
        patch.setattr(*target, _wrap(getattr(*target), replacement))

    return Patches(plant)


def _wrap(original: Original, replacement: Replacement) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        return replacement(original, *args, **kwargs)

    return call


def caught_by(
    rule: str, message: str, *targets: tuple[Any, str]
) -> Callable[[Replacement], Replacement]:
    """Register the decorated function as a replacement for `targets` that `rule` must catch."""

    def decorate(replacement: Replacement) -> Replacement:
        name = f"{rule}-{replacement.__name__.replace('_', '-')}"
        changes = tuple(_replace(target, replacement) for target in targets)
        register(StorageBug(name, changes, rule, message))
        return replacement

    return decorate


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
    message = f"a batch with {case} should raise"
    register(StorageBug(name, (_replace(target, replacement),), rule, message))
