"""Chooses the cause to show with an error whose message already says what its causes say.

Each cause adds a traceback of its own, so a chain of mosaik's internal errors buries the caller's mistake.
"""

import sys
from traceback import walk_tb
from typing import Final

#: The packages whose frames tell the application nothing that the error's message does not.
_INTERNAL: Final = frozenset({"mosaik", "msgspec", *sys.stdlib_module_names})


def foreign_cause(error: BaseException) -> BaseException | None:
    """Return the first of an error and its causes that came from the application or a library of its own.

    Use it as in ``raise ConfigError(f"...: {error}") from foreign_cause(error)``. The result may be None.
    """
    seen: set[int] = set()
    link: BaseException | None = error
    while link is not None and id(link) not in seen:
        modules = (str(it.f_globals.get("__name__")) for it, _ in walk_tb(link.__traceback__))
        if any(each.partition(".")[0] not in _INTERNAL for each in modules):
            return link
        seen.add(id(link))
        link = link.__cause__
    return None
