"""Hiding a container from the cyclic garbage collector, without a change of the process's `gc` settings.

A full collection visits every item of every list and dict, while all threads wait.
Python skips tuples of plain values, but each write would copy them. Only the C API can exempt a list.
"""

import ctypes
import gc
from typing import Any, Final

#: A prototype of its own leaves the shared function object of `ctypes.pythonapi` unchanged.
_PROTOTYPE: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)

try:
    _untrack: Any = _PROTOTYPE(("PyObject_GC_UnTrack", ctypes.pythonapi))
except AttributeError:  # A program that embeds Python need not export the C API.
    _untrack = None


def untrack(container: list[Any] | dict[Any, Any]) -> None:
    """Make the garbage collector skip a container.

    The container is still freed when it is unused, but a reference cycle through it is never freed.
    """
    if _untrack is not None and gc.is_tracked(container):
        _untrack(container)
