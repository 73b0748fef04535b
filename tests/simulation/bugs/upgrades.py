"""Bugs in rolling upgrades of the state machine."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
import pytest

from mosaik.consensus import View
from mosaik.groups.bonds.wire import MachineInfo
from mosaik.groups.runtime.machine.apply import Applier
from mosaik.groups.runtime.machine.session_table import SessionState
from mosaik.groups.runtime.machine.versions.activation import Activation, VersionGate
from mosaik.primitives.hard_state import LogId, SnapshotMetadata
from mosaik.primitives.ids import PeerId
from mosaik.primitives.machine_record import MachineRecord
from tests.simulation import Property
from tests.simulation.bugs.bug import bug

__all__: list[str] = []


@bug(Property.VERSION_IN_FORCE, seeds=5, upgrades=True)
def version_is_lost_by_snapshot(patch: pytest.MonkeyPatch) -> None:
    """A replica that restores a snapshot continues in version 1."""
    resume = Applier.resume

    def resume_without_version(
        applier: Applier, last: LogId, metadata: SnapshotMetadata, sessions: list[SessionState]
    ) -> None:
        resume(applier, last, msgspec.structs.replace(metadata, machine=MachineRecord()), sessions)

    patch.setattr(Applier, "resume", resume_without_version)


@bug(Property.ALL_MEMBERS_UPGRADED, seeds=5, upgrades=True)
def activation_ignores_disconnected_members(patch: pytest.MonkeyPatch) -> None:
    """The leader activates a version as soon as the members that it can reach run it."""
    members = Activation.members

    def connected(activation: Activation, view: View) -> dict[PeerId, MachineInfo | None]:
        return {peer: info for peer, info in members(activation, view).items() if info is not None}

    patch.setattr(Activation, "members", connected)


@bug(Property.VERSION_IN_FORCE, seeds=5, upgrades=True)
def new_command_is_proposed_before_activation(patch: pytest.MonkeyPatch) -> None:
    """A node proposes every command that its own code knows."""

    def refusal(gate: VersionGate, payloads: Sequence[bytes]) -> None:
        return None

    patch.setattr(VersionGate, "refusal", refusal)
