"""Load an entry point in a worker thread."""

from importlib import import_module
from importlib.metadata import EntryPoint
from itertools import accumulate
from typing import Any


def load_entry_point(point: EntryPoint) -> Any:
    """Do `EntryPoint.load`, but import the enclosing packages first.

    Python locks a module before it runs the `__init__` of its package. If that needs a module which another
    thread is importing, and that thread needs the locked one, one of them gets a half-initialized module.
    """
    for name in accumulate(point.module.split("."), "{}.{}".format):
        import_module(name)
    return point.load()
