"""A model of the simulated `Machine`'s recorded defaults, which is a part of `ReferenceOffice`.

The default of an addition that is not in force is *pending*. Each leader replaces it with its own, or drops
it, until a command has used it or a sender relies on it. The model derives that from the committed runs and
from what the senders ask and are told, and never reads the marks.
"""

from typing import Any, Final

from mosaik.primitives.entry import Entry
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.release import Addition, Release
from tests.simulation.checks.violation import Property

_OF_STATE: Final = Addition.FIELD | Addition.ATTRIBUTE
_WITH_DEFAULTS: Final = _OF_STATE | Addition.ARGUMENT


class ReferenceDefaults:
    """The defaults of one cluster. Each record replaces the dict `recorded`."""

    def __init__(self, ledger: Ledger) -> None:
        self.recorded: dict[Addition, int] = {}
        self._ledger: Final = ledger
        #: The pending defaults that must stay.
        self._used = Addition.NONE
        #: Those that may stay. A hook has read them, but it runs before they are recorded.
        self._read_by_hook = Addition.NONE
        #: Those that may stay too, as a sender has asked the leader of a term for them.
        self._requests: Final = set[tuple[int, Addition, int]]()
        self._requested = Addition.NONE

    def on_hook(self, pending: Addition) -> None:
        """Follow a committed hook of code with these additions beyond the record."""
        self._read_by_hook |= pending & _OF_STATE

    def on_request(self, term: int, defaults: dict[Addition, int]) -> None:
        """Note that a sender has asked the leader of a term to record these defaults."""
        self._requests.update((term, *each) for each in defaults.items())

    def on_relied(self, defaults: dict[Addition, int]) -> None:
        """Require that the defaults on which a command may now rely are recorded, and stay."""
        detail = f"a command relies on {defaults}, and {self.recorded} are recorded"
        is_recorded = defaults.items() <= self.recorded.items()
        self._ledger.require(is_recorded, Property.RECORDED_DEFAULT, detail)
        for each in defaults:
            self._used |= each

    def on_success(self, pending: Addition, *, keeps_calls: bool) -> None:
        """Likewise for a command. Each reads the whole state, and some keep a call or its fingerprint."""
        self._used |= pending & (_WITH_DEFAULTS if keeps_calls else _OF_STATE)

    def follow(
        self, entry: Entry[Any], old: Addition, new: Addition, defaults: dict[Addition, int]
    ) -> None:
        """Require that a record keeps each default that is used or stays in force, and has the new ones."""
        changed = {it for it, value in self.recorded.items() if defaults.get(it) != value}
        fixed = self._used | (old & new)
        self._ledger.require(
            changed.isdisjoint(fixed) and {*(new & ~old & _WITH_DEFAULTS)} <= defaults.keys(),
            Property.RECORDED_DEFAULT,
            f"{entry} has {new} with the defaults {defaults}, after {self.recorded} with {fixed} fixed",
        )
        self._ledger.counts["unused defaults given up"] += len(changed.difference(old))
        self._used &= ~new
        self._read_by_hook &= ~new
        self.recorded = defaults
        for each, value in defaults.items():
            if (entry.term, each, value) in self._requests:
                self._requested |= each

    def require_recorded(self, entry: Entry[Any], release: Release, in_force: Addition) -> None:
        """Require that a leader has recorded all its defaults, and has kept no unused one of other code."""
        pending = _WITH_DEFAULTS & ~in_force
        own = dict.fromkeys(release.additions & pending, release.default)
        foreign = {it for it in pending if self.recorded.get(it) != own.get(it)}
        kept = self._used | self._read_by_hook | self._requested
        self._ledger.require(
            own.keys() <= self.recorded.keys() and foreign <= {*kept},
            Property.RECORDED_DEFAULT,
            f"{release!r} judged {entry} with the defaults {self.recorded}; used are {self._used}",
        )
        self._ledger.counts["runs with a used default kept"] += bool(foreign)
        self._ledger.counts["runs with an edited default"] += any(
            self.recorded.get(it, release.default) != release.default for it in release.additions
        )
