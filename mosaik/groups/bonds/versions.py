"""The versions of the bond protocol, and their negotiation.

Each end of a handshake states the range of versions that it speaks, and both use the highest one in
common. Handshake frames only ever gain fields at their end, which older nodes skip, so any two nodes
can read each other's range. A frame without a range comes from a node that speaks version 1 only.

* Version 1: the first version.
* Version 2: machine versions, changes of the settings, and state digests.
* Version 3: run records in AppendEntries, status requests, shared connections and quiescence.

A new message needs a new version, because an unknown message ends the bond. See
``docs/reference/compatibility.md``.
"""

from __future__ import annotations

from typing import Annotated, Final, NamedTuple

from msgspec import Meta

_Version = Annotated[int, Meta(ge=1, le=65535)]


class VersionRange(NamedTuple):
    """The versions that a node speaks, from ``lowest`` to ``highest`` inclusive."""

    lowest: _Version
    highest: _Version

    def highest_common(self, other: VersionRange) -> int | None:
        """Return the version to use with a peer that speaks ``other``, or None if there is none."""
        version = min(self.highest, other.highest)
        return version if version >= max(self.lowest, other.lowest) else None

    def __str__(self) -> str:
        return f"{self.lowest} to {self.highest}"


#: The range of a peer that states none.
FIRST: Final = VersionRange(1, 1)
#: The range of this release.
SUPPORTED: Final = VersionRange(1, 3)
#: The versions that introduced machine upgrades, changes of the settings, and state digests.
UPGRADES_SINCE: Final = 2
SETTINGS_SINCE: Final = 2
DIGESTS_SINCE: Final = 2
#: The version from which AppendEntries may hold runs of several entries.
RUNS_SINCE: Final = 3
#: The version that introduced status requests.
STATUS_SINCE: Final = 3
#: The version from which the bonds with one peer share a connection, and groups can be quiescent.
SHARING_SINCE: Final = 3
