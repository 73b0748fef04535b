"""The releases of the simulated application, and what a spec in the log has of them.

The checks read a spec's items themselves, without the comparison under test.
"""

from enum import Flag, auto
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

from mosaik.machines.machine.evaluation.effects import decode_effects
from mosaik.machines.schema.calls.retired import recorded_calls
from mosaik.machines.schema.contents import EncodedDefaults
from mosaik.machines.schema.model import Schema
from mosaik.machines.schema.spec import contents_of
from mosaik.primitives.machine_spec import MachineSpec

__all__ = [
    "ALL_ADDITIONS",
    "DEFAULTS",
    "REMOVABLE",
    "Addition",
    "Release",
    "defaults_of",
    "release_of",
]


class Addition(Flag):
    """What a release of the simulated `Machine` may add without a version or a mark."""

    NONE = 0
    #: The command ``resell``.
    COMMAND = auto()
    #: The optional argument ``tip`` of the command ``serve``.
    ARGUMENT = auto()
    #: The field ``row`` of a stored seat.
    FIELD = auto()
    #: The attribute ``waiting``.
    ATTRIBUTE = auto()
    #: The member ``BOX`` of a stored enum.
    MEMBER = auto()


ALL_ADDITIONS: Final = ~Addition.NONE
#: What a release may remove again without a mark, once no row or timer holds it.
REMOVABLE: Final = Addition.COMMAND | Addition.ATTRIBUTE | Addition.MEMBER
DEFAULTS: Final = (1, 2, 3)


class Release(NamedTuple):
    """The code of a process. ``default`` is that of its added argument, field and attribute."""

    version: int = 1
    additions: Addition = Addition.NONE
    default: int = DEFAULTS[0]

    def covers(self, other: Release) -> bool:
        """Return True if this release has all that the other has. Defaults do not count."""
        return self.version >= other.version and other.additions in self.additions

    def fits(self, in_force: Release) -> bool:
        """Return True if a member may run this release, unless the state at its start forbids that."""
        # Version 2 adds an attribute. Together with the loss of another, that could be a rename.
        gains = (in_force.version, self.version) == (1, 2)
        removable = REMOVABLE & ~Addition.ATTRIBUTE if gains else REMOVABLE
        return self.covers(in_force.without(removable))

    def union(self, other: Release) -> Release:
        """Return this release with all that the other has."""
        version = max(self.version, other.version)
        return Release(version, self.additions | other.additions, self.default)

    def without(self, addition: Addition) -> Release:
        return self._replace(additions=self.additions & ~addition)

    def __str__(self) -> str:
        names = "".join(f" + {each.name}" for each in self.additions).lower()
        return f"version {self.version}{names}"


@lru_cache(maxsize=64)
def release_of(spec: MachineSpec) -> Release:
    """Return the version and the additions that a spec puts in force."""
    calls = recorded_calls(spec)
    paths = [*calls.calls, *(path for path, part in calls.parts.items() if part.deleted is None)]
    schema = (contents_of(spec).schema or Schema()).state
    parts = (name for cls in schema.classes.values() for name in (*cls.fields, *cls.members))
    stored = {*schema.attributes, *parts}
    found = {
        Addition.COMMAND: any("resell" in path for path in paths),
        Addition.ARGUMENT: any(path.endswith(".tip") for path in paths),
        Addition.FIELD: "row" in stored,
        Addition.ATTRIBUTE: "waiting" in stored,
        Addition.MEMBER: "BOX" in stored,
    }
    return Release(spec.version, Addition(sum(it.value for it in found if found[it])))


def defaults_of(spec: MachineSpec) -> dict[Addition, int]:
    """Return the defaults that a spec holds for additions, which need not be in force."""
    return decode_defaults(contents_of(spec).defaults)


def decode_defaults(recorded: EncodedDefaults) -> dict[Addition, int]:
    """Return the values of these defaults of additions."""
    defaults: dict[Addition, int] = {}
    if "waiting" in recorded.attributes:
        (change,) = decode_effects(recorded.attributes["waiting"]).changes
        defaults[Addition.ATTRIBUTE] = change[-1]
    for fields in recorded.fields.values():
        if "row" in fields:
            (defaults[Addition.FIELD],) = msgspec.msgpack.decode(fields["row"])
    for path, encoded in recorded.arguments.items():
        if path.endswith(".tip"):
            defaults[Addition.ARGUMENT] = msgspec.msgpack.decode(encoded)
    return defaults
