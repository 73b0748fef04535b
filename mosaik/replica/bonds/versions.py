"""The versions of the protocol that members speak on their connections (*bonds*), and their negotiation.

Each end of a handshake states the range of versions that it speaks, and both use the highest one in
common. Handshake frames only ever gain fields at their end, which older nodes skip, so any two nodes
can read each other's range.

An unknown message ends the bond. So a new one needs a new version, or a field in the handshake that
announces it. A new form of log entry needs a new version, and waits until the whole group speaks that
version; see `mosaik.replica.apply.versions.protocol`. ``docs/how-to/upgrade-mosaik.md`` has the rules.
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
        version = min(self.highest, other.highest)
        return version if version >= max(self.lowest, other.lowest) else None

    def __str__(self) -> str:
        return f"{self.lowest} to {self.highest}"


#: The range of this release.
SUPPORTED: Final = VersionRange(8, 8)
