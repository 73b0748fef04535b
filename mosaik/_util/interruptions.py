"""Tells the exception of a signal handler from an error of the code that it has interrupted.

Celery's soft time limit, RQ's job timeout and most uses of `signal.alarm` raise an ordinary `Exception` at
any point of the main thread. A blocking call encodes and decodes on that thread, and treats some errors as a
reason to try another way. It must not do so with these, or the application's time limit would be lost.
"""

from inspect import getargvalues
from itertools import pairwise
from traceback import walk_tb
from types import FrameType


def reraise_interruption(error: BaseException) -> None:
    """Raise ``error`` or its cause again if a signal handler raised it. Otherwise do nothing."""
    for candidate in filter(None, (error, error.__cause__)):
        frames = (frame for frame, _ in walk_tb(candidate.__traceback__))
        if any(_is_handler(inner, outer) for outer, inner in pairwise(frames)):
            raise candidate from candidate.__cause__


def _is_handler(frame: FrameType, caller: FrameType) -> bool:
    """Return True if a frame looks like a signal handler that has interrupted ``caller``.

    Python passes a handler the signal's number and the interrupted frame, so this looks for those arguments.
    """
    names, variadic, _, values = getargvalues(frame)
    arguments = [*map(values.get, names)]
    if variadic and type(values.get(variadic)) is tuple:
        arguments += values[variadic]
    return any(isinstance(first, int) and second is caller for first, second in pairwise(arguments))
