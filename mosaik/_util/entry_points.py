"""Find mosaik's own package metadata, and load an entry point in a worker thread."""

import re
from importlib import import_module
from importlib.metadata import Distribution, EntryPoint, distributions
from itertools import accumulate
from typing import Any, Final

from mosaik._version import __version__

_NAME: Final = "mosaik-raft"


def own_distribution() -> Distribution | None:
    """Return the metadata of the release that is running, or else of any installed release of mosaik.

    An interrupted upgrade can leave the metadata of another release behind, and importlib takes whichever
    it finds first.
    """
    found = [*distributions(name=_NAME)]
    current = (each for each in found if _field(each, "Version") == __version__)
    return next(current, found[0] if found else None)


def is_own(point: EntryPoint) -> bool:
    """Return whether any release of mosaik has registered the entry point.

    The package name may be empty, because metadata left by an interrupted upgrade may lack it.
    """
    return point.value.startswith("mosaik.") and _field(point.dist, "Name") in {_NAME, ""}


def is_stale(point: EntryPoint) -> bool:
    """Return whether a release of mosaik other than the running one has registered the entry point."""
    return is_own(point) and _field(point.dist, "Version") != __version__


def _field(package: Distribution | None, name: str) -> str:
    # `Distribution.metadata` would parse the whole README, and may raise if the file is missing.
    text = package.read_text("METADATA") or package.read_text("PKG-INFO") if package else None
    found = re.search(rf"^{name}: *(\S+)", text or "", re.MULTILINE)
    return found[1] if found else ""


def load_entry_point(point: EntryPoint) -> Any:
    """Load an entry point like `EntryPoint.load`, but import the enclosing packages first.

    Python locks a module before it runs the `__init__` of its package. If that needs a module which another
    thread is importing, and that thread needs the locked one, one of them gets a half-initialized module.
    """
    for name in accumulate(point.module.split("."), "{}.{}".format):
        import_module(name)
    return point.load()
