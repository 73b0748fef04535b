"""A row: some work on mosaik, its baseline, and the check of their results."""

import inspect
from collections.abc import AsyncGenerator, Callable
from importlib import import_module
from typing import Any, NamedTuple

from bench.processes import NotRun

type Rows = AsyncGenerator[Row]


class WrongResult(Exception):
    """The work and its baseline did not both do what their row says."""


def same(ours: object, theirs: object) -> bool:
    """Return whether both sides have the same result. An empty one proves nothing."""
    return bool(ours) and ours == theirs


class Row(NamedTuple):
    """Each function may return an awaitable. Both sides always run equally often."""

    name: str
    work: Callable[[], object]
    baseline: Callable[[], object]
    #: What the baseline is, for the table.
    against: str
    #: Gets the first result of each side. It may also read the state that they have left.
    check: Callable[[Any, Any], object] = same
    #: Runs before each turn, and is not timed.
    prepare: Callable[[], object] = lambda: None

    async def verify(self) -> None:
        """Run both sides once, and raise `WrongResult` unless the check passes."""
        await settled(self.prepare())
        ours, theirs = await settled(self.work()), await settled(self.baseline())
        if not await settled(self.check(ours, theirs)):
            raise WrongResult(f"the results were {ours!r:.80} and {theirs!r:.80}")


async def settled(result: object) -> Any:
    """Return the result of a call to an interface with or without ``await``."""
    return await result if inspect.isawaitable(result) else result


def require(module: str) -> Any:
    """Import a peer or a driver, or raise `NotRun`."""
    try:
        return import_module(module)
    except ModuleNotFoundError:
        raise NotRun(f"{module} is not installed") from None
