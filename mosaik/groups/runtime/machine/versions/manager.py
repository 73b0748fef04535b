"""The driver's entry point to machine versions."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from mosaik.consensus import View
from mosaik.errors import CodecError
from mosaik.groups.bonds.bond import Bonds
from mosaik.groups.bonds.schemas import SchemaCheck
from mosaik.groups.bonds.wire import UpgradeRequest
from mosaik.groups.runtime.machine.apply import Applier
from mosaik.groups.runtime.machine.versions.activation import Activation
from mosaik.groups.runtime.machine.versions.gate import VersionGate
from mosaik.machines.state_machine import StateMachine
from mosaik.primitives.ids import PeerId


class VersionHost(Protocol):
    """The manager's access to the driver."""

    peer: PeerId
    view: View | None
    applier: Applier

    def wake(self) -> None:
        """Schedule a turn."""
        ...

    def append_version(self, record: bytes, on_refused: Callable[[], None]) -> None:
        """Ask the core to append a ``VERSION`` entry."""
        ...


class VersionManager:
    """The machine versions of one group on this node.

    Args:
        machine: The state machine.
        bonds: The connections to the other members.
        host: The driver.
        auto_upgrade: This node's setting; see `ConsensusConfig`.
    """

    def __init__(
        self,
        machine: StateMachine[Any, Any, Any],
        bonds: Bonds,
        host: VersionHost,
        *,
        auto_upgrade: bool,
    ) -> None:
        self._bonds = bonds
        self._host = host
        applier = host.applier
        self.gate: Final = VersionGate(machine, applier, host.wake)
        self.activation: Final = Activation(host.peer, applier, bonds, auto_upgrade=auto_upgrade)
        self.schemas: Final = SchemaCheck(
            applier.code.schemas, self._status, auto_upgrade=auto_upgrade
        )

    def _status(self) -> tuple[bytes, int]:
        """Return the cluster id, if its log confirms this node's schema, and the version in force."""
        view, applier = self._host.view, self._host.applier
        if view is None or not applier.code.describes(applier.machine_record):
            return b"", applier.version
        return view.cluster_id, applier.version

    def require_compatible(self, view: View) -> None:
        """Raise `GroupMismatch` if a peer has shown that this code does not fit."""
        if view.cluster_id:
            self.schemas.require_agreement(view.cluster_id)
        else:
            self.activation.require_joinable()

    def check_forwarded(self, payloads: Sequence[bytes]) -> None:
        """At the leader, raise `CodecError` for a command that is certainly too new.

        The sender may have applied an activation before this node has. In doubt, its own check counts.
        """
        refusal, view = self.gate.refusal(payloads), self._host.view
        if refusal is not None and view is not None and self.activation.is_current(view):
            raise CodecError(str(refusal))

    def request_upgrade(self) -> None:
        """Ask the leader, which may be this node, to activate the version that all members run."""
        view = self._host.view
        bond = self._bonds.get(view.leader.peer) if view and view.leader else None
        if bond is not None:
            bond.send(UpgradeRequest())
        else:
            self.poll(is_requested=True)

    def poll(self, *, is_requested: bool = False) -> None:
        """At the leader, append a record if one is due. A request overrides ``auto_upgrade``."""
        view = self._host.view
        if view is not None and view.is_leader:
            record = self.activation.propose(view, is_requested=is_requested)
            if record is not None:
                self._host.append_version(record, self.activation.on_refused)
