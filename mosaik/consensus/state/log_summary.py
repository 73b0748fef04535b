"""The few entries of a log that decide what the log means, found without reading it.

A configuration, ``BOOTSTRAPPED``, the first command and ``ABANDON`` take effect when they are appended and
cease when they are truncated. Their indices are kept in the hard state, so that opening a log of any
length reads two entries and scans none.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from mosaik.errors import CodecError, InternalError
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import HardState
from mosaik.primitives.membership import Configuration, configuration_codec

__all__ = ["LogSummary"]


class _Named(NamedTuple):
    """The part of a `HardState` that names entries."""

    configs: tuple[int, ...] = ()
    bootstrapped: int = 0
    first_command: int = 0
    abandon: int = 0


class LogSummary:
    """Where they stand; 0 means nowhere.

    Attributes:
        configs: the two newest durable configurations, oldest first, and any that are not durable yet.
        founded: index of the ``BOOTSTRAPPED`` entry.
        first_command: index of the first ``COMMAND`` entry.
        dissolve: index of the ``ABANDON`` entry.
        damaged: what the store named when this replica started with a damaged tail. What stands there is not
            in force, yet the store goes on to name it: else the next start would take the older voters for
            those who decided about the tail.
    """

    def __init__(self) -> None:
        self.configs: list[tuple[int, Configuration]] = []
        self.bootstrapped = 0
        self.first_command = 0
        self.abandon = 0
        self.damaged = _Named()

    @classmethod
    def recover(
        cls, hard: HardState, configurations: Sequence[tuple[int, Configuration]], end: int
    ) -> LogSummary:
        """As a store of which ``end`` is the last good entry remembers them.

        What stands in a damaged tail is not in force until a leader supplies it again.
        """
        marks = cls()
        marks.configs = sorted(configurations, key=lambda pair: pair[0])
        marks.bootstrapped = hard.bootstrapped if hard.bootstrapped <= end else 0
        marks.first_command = hard.first_command if hard.first_command <= end else 0
        marks.abandon = hard.abandon if hard.abandon <= end else 0
        marks.damaged = _Named(
            tuple(index for index in hard.configs if index > end),
            *(
                index if index > end else 0
                for index in (hard.bootstrapped, hard.first_command, hard.abandon)
            ),
        )
        return marks

    def forget_damaged(self) -> None:
        """Nothing that the store named in a damaged tail matters any more."""
        self.damaged = _Named()

    @property
    def configuration(self) -> Configuration:
        return self.configs[-1][1] if self.configs else Configuration()

    @property
    def config_index(self) -> int:
        return self.configs[-1][0] if self.configs else 0

    @property
    def previous_configuration(self) -> Configuration:
        """The one before the newest, which decided about what stands between them; of nobody without one."""
        return self.configs[-2][1] if len(self.configs) > 1 else Configuration()

    def note(self, entry: Entry[Any], stable: int) -> bool:
        """Sees an entry that was appended; tells whether it is one of these."""
        if entry.kind is EntryKind.COMMAND:
            if self.first_command:
                return False
            self.first_command = entry.index
        elif entry.kind is EntryKind.CONFIG:
            durable = [pair for pair in self.configs if pair[0] <= stable][-2:]
            others = [pair for pair in self.configs if pair[0] > stable]
            self.configs = [*durable, *others, (entry.index, _decode(entry))]
        elif entry.kind is EntryKind.BOOTSTRAPPED:
            self.bootstrapped = entry.index
        elif entry.kind is EntryKind.ABANDON:
            self.abandon = entry.index
        else:
            return False
        return True

    def truncate(self, at: int) -> None:
        """Everything from ``at`` on is gone."""
        while len(self.configs) > 1 and self.configs[-1][0] >= at:
            self.configs.pop()
        self.bootstrapped = self.bootstrapped if self.bootstrapped < at else 0
        self.first_command = self.first_command if self.first_command < at else 0
        self.abandon = self.abandon if self.abandon < at else 0

    def durable(self, written: int) -> _Named:
        """What a store whose entries up to ``written`` are good has to name."""

        def name(index: int, damaged: int) -> int:
            return index if 0 < index <= written else damaged if damaged > written else 0

        damaged = self.damaged
        good = [index for index, _ in self.configs if index <= written][-2:]
        return _Named(
            configs=(*good, *[index for index in damaged.configs if index > written]),
            bootstrapped=name(self.bootstrapped, damaged.bootstrapped),
            first_command=name(self.first_command, damaged.first_command),
            abandon=name(self.abandon, damaged.abandon),
        )


def _decode(entry: Entry[Any]) -> Configuration:
    try:
        return configuration_codec.decode(entry.payload)
    except CodecError as error:
        raise InternalError(f"{entry} was sealed but holds no configuration") from error
