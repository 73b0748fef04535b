"""The definition and the registry of conformance rules.

A rule is a function with an id, whose docstring states the requirement. The pytest class,
`mosaik storage check` and the reference page are all generated from the registry, so they always
list the same rules.
"""

import re
from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from mosaik.storage.contract import Capability
from mosaik.testing.storage.context import RuleContext

type _Check = Callable[[RuleContext], None]


class Guarantee(StrEnum):
    """A property of a backend that a set of rules verifies.

    Attributes:
        FUNCTIONAL: The backend implements the storage contract. Required of every backend.
        KILL_SAFE: Acknowledged writes survive the death of the process.
        POWER_SAFE: Acknowledged writes survive a power failure.
        SYNC_FAILURE_SAFE: What the store serves after a failed sync survives a power failure too.
        CREATION_SAFE: A store can be opened after a power failure during its creation. Nothing was
            acknowledged by then, so this is only reported: it is neither claimed nor required.
        CORRUPTION_DETECTING: Corrupt data is reported, and never served or silently dropped.
    """

    FUNCTIONAL = "functional"
    KILL_SAFE = "kill-safe"
    POWER_SAFE = "power-safe"
    SYNC_FAILURE_SAFE = "sync-failure-safe"
    CREATION_SAFE = "creation-safe"
    CORRUPTION_DETECTING = "corruption-detecting"

    @property
    def capability(self) -> Capability | None:
        """The capability with which a backend claims this guarantee, if there is one."""
        return Capability.__members__.get(self.name)


class Rule(NamedTuple):
    """One requirement on a storage backend, and the function that checks it.

    Attributes:
        id: A stable identifier such as `LOG-07`.
        statement: The requirement, in a sentence or two.
        guarantee: The guarantee that the rule belongs to.
        check: Returns if the backend passes. Raises `NotVerifiable` or `NotApplicable` if the rule
            cannot be checked. `RuleViolation` and any other exception count as a failure.
    """

    id: str
    statement: str
    guarantee: Guarantee
    check: Callable[[RuleContext], None]

    def __str__(self) -> str:
        return f"{self.id} · {self.statement}"


_ID: Final = re.compile(r"[A-Z]+-\d\d")
_registry: Final[dict[str, Rule]] = {}


def rule(id_: str, guarantee: Guarantee = Guarantee.FUNCTIONAL) -> Callable[[_Check], _Check]:
    """Return a decorator that registers a function as a conformance rule.

    The function's docstring is the requirement, as the report card and the reference page show it.

    Args:
        id_: A unique id: capital letters, a hyphen and two digits, as in `LOG-07`.
        guarantee: The guarantee that the rule belongs to.

    Raises:
        ValueError: The id is malformed or already registered.
    """
    if not _ID.fullmatch(id_) or id_ in _registry:
        raise ValueError(
            f"rule id {id_!r} is malformed or already registered; use a new id of the form LOG-07"
        )

    def register(check: _Check) -> _Check:
        statement = " ".join((check.__doc__ or "").split())
        _registry[id_] = Rule(id_, statement, guarantee, check)
        return check

    return register


def registered_rules() -> Sequence[Rule]:
    """Return the rules registered so far, in the order of registration."""
    return list(_registry.values())
