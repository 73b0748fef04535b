"""What to advise when a backend's driver is missing, according to mosaik's own package metadata.

The extra ``all`` has a marker on each driver that does not exist for every Python. That is the only list.
"""

import re
import sys
from importlib.metadata import Distribution
from typing import Final

from mosaik._util.entry_points import own_distribution

_PYTHON_BOUND: Final = re.compile(r"""python_version\s*<\s*['"](\d+)\.(\d+)['"]""")
_EXTRA: Final = re.compile(r"""extra\s*==\s*['"]([\w-]+)['"]""")
_BUILT_IN: Final = "mosaik.storage.backends."


def driver_remedy(scheme: str, install: str) -> str:
    """Return the advice to append to the error message for a backend whose driver is missing.

    The advice names the shell command ``install``, or other backends if the driver does not exist for this
    Python version.
    """
    advice = f"; to add it: {install}" if install else ""
    if (package := own_distribution()) is None:
        return advice
    python = sys.version_info[:2]
    unavailable = _unavailable_extras(package, python)
    if scheme not in unavailable:
        return advice
    durable = sorted(
        point.name
        for point in package.entry_points
        if point.module.startswith(_BUILT_IN) and point.name not in {*unavailable, "memory"}
    )
    return (
        f"; its driver does not exist for Python {python[0]}.{python[1]}. Use an older Python, "
        f"or one of these backends: {', '.join(durable)}"
    )


def _unavailable_extras(package: Distribution, python: tuple[int, int]) -> set[str]:
    """Return the package's extras that need a dependency which is not available for this Python version."""
    lines = [line.partition(";") for line in package.requires or ()]
    excluded = {
        requirement
        for requirement, _, marker in lines
        if (bound := _PYTHON_BOUND.search(marker)) and python >= (int(bound[1]), int(bound[2]))
    }
    markers = (marker for requirement, _, marker in lines if requirement in excluded)
    return {extra for marker in markers for extra in _EXTRA.findall(marker)}
