"""The group's protocol version, which tells a leader the forms of log entry that every member can apply.

Theory of operation
-------------------
A release that adds a form of log entry also adds a version of the bond protocol, so each bond shows what its
peer can apply. That is not enough while a member is down. As with etcd's cluster version, the leader
records the lowest version of all members in the log, once it has a bond with each. Learners and observers
count. `Activation` appends it as a part of the `MachineSpec`, and no leader of this release lowers it.

**The version is a permission to write, and not a mode.** The entry itself says what it means, so a replica
never consults the version to apply it. Older releases keep the recorded version and otherwise ignore it, so a
group can go back to an older release until it has written a new form of entry. Version 9 has added one: a
schema with an index on a nested field or on items. That needs no check here, because a schema comes into
force only once every member declares it, which a member of version 8 cannot do.

Version 10 has added a spec that `guards_ranges`. It changes the meaning of later commands, and no leader can
tell beforehand which commands depend on it. So older code must stop at the spec itself. The leader therefore
writes it only for an application's own plain `StateMachine`, and obeys ``auto_upgrade``. Every later spec
keeps it.

A member with an older release may therefore appear after the version was recorded, by a rollback or
by joining. While that member is connected, no new form of entry may be written. But the member may find
such entries in the log, so **each new form must make older code stop with an error**, as an unknown
enum value or kind of change does. The same rule applies to a snapshot whose state older code would
serve wrongly.
"""

from collections.abc import Iterable

from mosaik.protocol.versions import GUARDS_RANGES, SUPPORTED
from mosaik.replica.apply.applier import Applier
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.port import CorePort


class GroupProtocol:
    """Finds the version of mosaik's protocol that all members of the group support. It changes no state."""

    def __init__(self, port: CorePort, applier: Applier) -> None:
        self._port = port
        self._applier = applier
        self._own = SUPPORTED.highest

    @property
    def is_newest(self) -> bool:
        """True if the log has recorded the newest protocol version this node supports, or a later one."""
        return self._applier.protocol >= self._own

    @property
    def is_guard_due(self) -> bool:
        """True if the log lacks a spec that `guards_ranges`, and every member is known to understand one."""
        applier, view = self._applier, self._port.view
        if view is None or applier.machine_spec.guards_ranges or not applier.code.needs_range_guard:
            return False
        bonds = self._member_bonds()
        others = {each.replica.peer for each in view.configuration.members} - {self._port.peer}
        return len(bonds) == len(others) and self.common_to(bonds) >= GUARDS_RANGES

    def permits(self, version: int) -> bool:
        """Return True if the log has recorded this version, and no connected member speaks an older one."""
        return min(self._applier.protocol, self.common_to(self._member_bonds())) >= version

    def to_record(self) -> int:
        """Return the protocol version that the leader should record in the log next.

        That is the newest version that all members speak, but never less than the recorded one. The caller
        must check that every member is connected, because only connected members are consulted.
        """
        return max(self._applier.protocol, self.common_to(self._member_bonds()))

    def common_to(self, bonds: Iterable[Bond]) -> int:
        """Return the newest protocol version that this node and the peers on these connections speak."""
        return min((bond.protocol_version for bond in bonds), default=self._own)

    def _member_bonds(self) -> list[Bond]:
        view = self._port.view
        members = view.configuration.members if view is not None else ()
        bonds = [self._port.bonds.get(member.replica.peer) for member in members]
        return [bond for bond in bonds if bond is not None]
