"""The runtime's entry point to machine versions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from mosaik.consensus import Refused, Submit, View
from mosaik.errors import CodecError
from mosaik.groups.bonds.schemas import SchemaCheck
from mosaik.groups.bonds.wire import UpgradeRequest
from mosaik.groups.runtime.machine.apply import AnyMachine, Applier
from mosaik.groups.runtime.machine.versions.activation import Activation
from mosaik.groups.runtime.machine.versions.gate import VersionGate
from mosaik.groups.runtime.port import CorePort, Reply
from mosaik.primitives.entry import EntryKind


class VersionManager:
    """The machine versions of one group on this node."""

    def __init__(self, port: CorePort, machine: AnyMachine, applier: Applier) -> None:
        self._port = port
        self._applier = applier
        auto_upgrade = port.config.consensus.auto_upgrade
        self.gate: Final = VersionGate(machine, applier)
        self.activation: Final = Activation(
            port.peer, applier, port.bonds, auto_upgrade=auto_upgrade
        )
        self.schemas: Final = SchemaCheck(
            applier.code.schemas, self._status, auto_upgrade=auto_upgrade
        )

    def _status(self) -> tuple[bytes, int]:
        """Return the cluster id, if its log confirms this node's schema, and the version in force."""
        view, applier = self._port.view, self._applier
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
        refusal, view = self.gate.refusal(payloads), self._port.view
        if refusal is not None and view is not None and self.activation.is_current(view):
            raise CodecError(str(refusal))

    def request_upgrade(self) -> None:
        """Ask the leader, which may be this node, to activate the version that all members run."""
        view = self._port.view
        bond = self._port.bonds.get(view.leader.peer) if view and view.leader else None
        if bond is not None:
            bond.send(UpgradeRequest())
        else:
            self.poll(is_requested=True)

    def poll(self, *, is_requested: bool = False) -> None:
        """At the leader, append a record if one is due. A request overrides ``auto_upgrade``."""
        view = self._port.view
        if view is not None and view.is_leader:
            record = self.activation.propose(view, is_requested=is_requested)
            if record is not None:
                self._port.push(
                    Submit(self._port.expect(self._on_reply), [record], EntryKind.VERSION)
                )

    def _on_reply(self, reply: Reply) -> None:
        if isinstance(reply, Refused):
            self.activation.on_refused()
