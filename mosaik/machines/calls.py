"""Base classes that give a command or a query its own result type."""

from __future__ import annotations

from typing import Generic, TypeVar

__all__ = ["Command", "Query"]

R_co = TypeVar("R_co", covariant=True)


class Command(Generic[R_co]):
    """A command whose result has the type `R_co`. Type checkers infer `execute`'s result from it."""

    __slots__ = ()


class Query(Generic[R_co]):
    """A query whose result has the type `R_co`. Type checkers infer `query`'s result from it."""

    __slots__ = ()
