"""The warning for a call of ``execute`` or ``execute_many`` whose caller has forgotten to await it.

Python warns of a coroutine that is never awaited. These methods return a future, and send the command in any
case, so a caller without ``await`` seems to work, but goes on before the command is stored.

When a result arrives, nobody can receive it if its future has no callback, and only mosaik still refers to
that future. The reference count shows this at almost no cost, while a finalizer would slow down every call.
Any other reference makes the check miss the mistake, so it never accuses a caller that can still await.
"""

from collections.abc import Sequence
from functools import partial
from itertools import islice
from sys import getrefcount
from typing import Any, Final
from weakref import WeakSet

from mosaik._util.logging import get_logger
from mosaik.protocol.calls.results import Pending
from mosaik.state_machine.protocol.calls import name_of

_logger: Final = get_logger("mosaik.groups")

#: The classes of the commands for which this process has logged the warning.
_reported: Final = WeakSet[type]()


class Observer(partial[None]):
    """A callback of mosaik's own, which waits for a call to end, but does not receive its result."""


def _measure_unheld() -> int:
    """Return the count that `report_unawaited` sees for a future that only its list refers to.

    Return -1 if this interpreter's counts do not show another reference, which turns the check off.
    """
    held = object()
    probes = [object(), held]
    unheld, with_variable = map(getrefcount, probes)
    return unheld if with_variable == unheld + 1 else -1


_UNHELD: Final = _measure_unheld()


def report_unawaited(
    method: str,
    futures: list[Pending[Any]],
    commands: Sequence[object],
    start: int = 0,
    stop: int | None = None,
) -> None:
    """Warn of the calls at the positions ``start:stop`` whose results nobody can receive any more.

    Call this before the futures get their results. ``futures`` must be mosaik's only reference to them.
    """
    # A slice would add a reference to each future.
    part = futures if stop is None else islice(futures, start, stop)
    if _UNHELD not in map(getrefcount, part):
        return
    for at, count in enumerate(map(getrefcount, islice(futures, start, stop)), start):
        kind: Any = type(commands[at])
        if count == _UNHELD and kind not in _reported and not _is_attended(futures[at]):
            _reported.add(kind)
            _logger.warning(
                "%s() of the command %s was never awaited, so its caller went on before the command "
                "was stored, and would miss an error. Add `await`. If you do not want to wait, use "
                "Group.feed(), or call cancel() on the result, which does not withdraw the command. "
                "This is logged once for each kind of command",
                method,
                name_of(kind),
            )


def _is_attended(pending: Pending[Any]) -> bool:
    """Return True if the caller has a callback on the future, or has deliberately stopped waiting for it."""
    if pending.done() or hasattr(pending, "_is_dismissed"):
        return True
    try:
        callbacks = pending._callbacks or ()  # pyright: ignore[reportPrivateUsage]
        return not all(isinstance(callback, Observer) for callback, _ in callbacks)
    except AttributeError, TypeError, ValueError:  # asyncio does not promise this attribute.
        return True
