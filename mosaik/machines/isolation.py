"""`Isolation`, which keeps context variables from making a machine nondeterministic."""

import contextvars
import decimal
from collections.abc import Callable
from typing import Final, TypeVar, TypeVarTuple

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")


class Isolation:
    """The context variables and `decimal.DefaultContext`, as they were when this object was created.

    A callback of the event loop inherits the context of whichever task or thread scheduled it, and that
    differs between members. Each call gets its own copy, because members also batch commands differently.
    """

    def __init__(self) -> None:
        self._variables: Final = contextvars.copy_context()
        self._decimal: Final = decimal.DefaultContext.copy()
        self._decimal.clear_flags()

    def run(self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Call a function in a fresh copy of the context. Safe in any thread."""
        context = self._variables.copy()
        context.run(decimal.setcontext, self._decimal.copy())
        return context.run(function, *arguments)
