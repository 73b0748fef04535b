"""A `Machine` with the kinds of state that a careless snapshot would change."""

from __future__ import annotations

from collections import OrderedDict, deque
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from zlib import crc32

from mosaik.machines import Machine, command

__all__ = ["BoxOffice"]


@dataclass
class _Show:
    opened: datetime
    left: int = field(init=False)

    def __post_init__(self) -> None:
        self.left = 9


class BoxOffice(Machine, name="box office"):
    """Has an initializer, a changing order, a time zone, and objects that are in two places."""

    shows: OrderedDict[int, _Show] = OrderedDict()
    recent: deque[_Show] = deque(maxlen=2)
    #: The checksum of all that the commands have observed.
    observed: int = 0

    @command
    def sell(self) -> None:
        """Sell a ticket for a show that the entry's checksum selects."""
        number = self.context.checksum % 5
        opened = datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=number)))
        self.recent.append(self.shows.setdefault(number, _Show(opened)))
        self.recent[0].left -= 1
        self.shows.move_to_end(number)
        if len(self.shows) > 3:
            self.shows.popitem(last=False)
        seen = [(key, show.left, show.opened.utcoffset()) for key, show in self.shows.items()]
        self.observed = crc32(repr(seen).encode(), self.observed)
