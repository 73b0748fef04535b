"""How much of a limit is used, and the limits that the groups of a node share."""

import time
from collections.abc import Callable, Iterable
from math import inf
from typing import Final

import msgspec

#: Seconds for which a measurement is reused. It visits every client, and each group's report has it.
_MAX_AGE: Final = 1.0


class LimitReport(msgspec.Struct, frozen=True):
    """How much is used of a limit that fills up over time.

    Attributes:
        name: A stable name, such as ``"timer_bytes"``. The manual's page of limits explains each.
        used: The amount in use, in bytes if the name says so, and otherwise as a count.
        limit: The amount beyond which more is refused.
    """

    name: str
    used: int
    limit: int


class NodeLimits:
    """Measures how much is used of the limits that apply to a whole node, and not to one group.

    Attributes:
        sources: The functions that measure them, by the name of the part of the node that enforces them.
    """

    def __init__(self) -> None:
        self.sources: Final[dict[str, Callable[[], Iterable[LimitReport]]]] = {}
        self._reports: tuple[LimitReport, ...] = ()
        self._measured_at = -inf

    def reports(self) -> tuple[LimitReport, ...]:
        """Return the usage of each of the node's limits. A measurement is reused for up to a second."""
        if (now := time.monotonic()) >= self._measured_at + _MAX_AGE:
            self._reports = tuple(each for source in self.sources.values() for each in source())
            self._measured_at = now
        return self._reports
