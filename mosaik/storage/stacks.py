"""Finding the lines of a plugin or its driver that have raised an exception, or that hang.

Nothing here reads a source file, so it may run on an event loop or without a free file descriptor.
"""

import asyncio
import os
from collections.abc import Iterable, Iterator
from itertools import dropwhile
from traceback import walk_stack, walk_tb
from types import FrameType
from typing import Any, Final, NamedTuple

from mosaik._system.frames import top_frames
from mosaik._util.urls import mask_urls_in

_STORAGE: Final = os.path.dirname(__file__) + os.sep
_MOSAIK: Final = os.path.dirname(os.path.dirname(__file__)) + os.sep
_PYTHON: Final = os.path.dirname(os.path.dirname(asyncio.__file__)) + os.sep
#: A stack is cut after this many lines. The store's own come first, and its driver's last.
_MAX_LINES: Final = 12

#: The tasks that are in a method of an `AsyncStorage`. While one waits, no thread has its frames.
store_tasks: Final[set[asyncio.Task[Any]]] = set()


class Line(NamedTuple):
    """A frame of a call stack: a line of source code, and the function that contains it."""

    file: str
    number: int
    function: str

    @property
    def is_foreign(self) -> bool:
        """True if the line belongs neither to mosaik nor to the standard library."""
        if self.file.startswith((_MOSAIK, "<frozen ")):
            return False
        return not self.file.startswith(_PYTHON) or "site-packages" in self.file


def format_stack(lines: Iterable[Line]) -> str:
    """Format the frames that belong neither to mosaik nor to the standard library, one per line.

    Each line begins with a line break. The result is empty if there is no such frame.
    """
    shown = [each for each in lines if each.is_foreign][:_MAX_LINES]
    return "".join(f"\n  at {each.file}:{each.number} in {each.function}" for each in shown)


def lines_of(error: BaseException) -> list[Line]:
    """Return the traceback of an exception, outermost first."""
    return [_line(frame, number) for frame, number in walk_tb(error.__traceback__)]


def origin_of(error: BaseException) -> str:
    """Return `` at FILE:LINE`` for the traceback's first frame outside mosaik and the standard library.

    Return an empty string if there is no such frame.
    """
    line = next((each for each in lines_of(error) if each.is_foreign), None)
    return f" at {line.file}:{line.number}" if line else ""


def with_origin(error: BaseException) -> str:
    """Return an exception's message, with the secrets in its URLs masked.

    If the traceback passes through code outside mosaik and the standard library, add the exception's class,
    and the file and line of that code.
    """
    name = type(error).__name__
    text = mask_urls_in(str(error))
    if origin := origin_of(error):
        return f"{text} ({name}{origin})".lstrip()
    return text or name


def storage_frames() -> dict[int, list[FrameType]]:
    """Return each thread's stack by thread id, from its outermost frame in `mosaik.storage` inwards."""
    return {thread: _from_storage_inwards(top) for thread, top in top_frames().items()}


def running_calls() -> str:
    """Return the formatted stacks of all unfinished calls into stores, to show where one hangs."""
    awaiting = [_awaiting_frames(task.get_coro()) for task in store_tasks.copy()]
    stacks = [
        format_stack(_line(frame, frame.f_lineno) for frame in frames)
        for frames in (*storage_frames().values(), *awaiting)
    ]
    return "\nand".join(filter(None, dict.fromkeys(stacks)))


def _from_storage_inwards(top: FrameType) -> list[FrameType]:
    frames = [frame for frame, _ in walk_stack(top) if frame.f_code.co_filename != __file__]
    frames.reverse()
    return list(dropwhile(lambda frame: not frame.f_code.co_filename.startswith(_STORAGE), frames))


def _awaiting_frames(coroutine: Any) -> Iterator[FrameType]:
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame
        coroutine = coroutine.cr_await


def _line(frame: FrameType, number: int) -> Line:
    return Line(frame.f_code.co_filename, number, frame.f_code.co_name)
