"""The frames that threads are running, where the interpreter lets another thread read them."""

import sys
import threading
from types import FrameType


def top_frames() -> dict[int, FrameType]:
    """Return the innermost frame of each thread by its id, or of only this thread if that alone is safe.

    Without the interpreter lock, CPython 3.14 does not promise that another thread's frame can be read.
    """
    if sys._is_gil_enabled():  # pyright: ignore[reportPrivateUsage]
        return sys._current_frames()  # pyright: ignore[reportPrivateUsage]
    return {threading.get_ident(): sys._getframe()}  # pyright: ignore[reportPrivateUsage]
