"""Bugs in rolling upgrades of the state machine."""

from collections.abc import Sequence
from typing import Final

import msgspec
import pytest

from mosaik.consensus import View
from mosaik.machines.machine.declarations.defaults import Defaults
from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.evaluation.commands_in_force import CommandsInForce
from mosaik.machines.machine.evaluation.transition import Transition
from mosaik.machines.machine.replication import default_edits
from mosaik.machines.machine.replication.code import RowsCode
from mosaik.primitives.hard_state import LogId, SnapshotMetadata
from mosaik.primitives.ids import PeerId
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.replica.apply.applier import Applier
from mosaik.replica.apply.versions.activation import Activation, VersionGate
from mosaik.replica.apply.versions.rollout import Rollout
from mosaik.replica.bonds.wire import MachineInfo
from mosaik.replica.sessions.session_table import SessionImage
from tests.planting import Patches, replaces, returns, skips, within
from tests.simulation import Property
from tests.simulation.bugs.bug import bug, short_machine_run

__all__: list[str] = []

#: Without faults, more releases reach every member.
_ROLLOUTS: Final = short_machine_run(faults={}, clients=1, seconds=12.0)
_REMOVALS: Final = short_machine_run(faults={}, clients=1, seconds=12.0, removals=True)


@bug(Property.VERSION_IN_FORCE, seeds=5, upgrades=True)
def version_is_lost_by_snapshot(patch: pytest.MonkeyPatch) -> None:
    """A replica that restores a snapshot continues in version 1."""
    resume = Applier.resume

    def resume_without_version(
        applier: Applier, last: LogId, metadata: SnapshotMetadata, sessions: SessionImage
    ) -> None:
        resume(applier, last, msgspec.structs.replace(metadata, machine=MachineSpec()), sessions)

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


@bug(Property.ALL_MEMBERS_UPGRADED, seeds=5, machine=True)
def activation_ignores_a_differing_declaration(patch: pytest.MonkeyPatch) -> None:
    """The leader records its own additions as soon as every member is connected."""
    returns(Rollout.is_unanimous, True).plant(patch)


@bug(Property.ADMITTED_RUN, seeds=3, machine=True)
def added_call_runs_before_its_record(patch: pytest.MonkeyPatch) -> None:
    """The leader runs every command and argument that its own code has."""
    within(CommandsInForce.admit, skips(CommandsInForce.limit)).plant(patch)


@bug(Property.RECORDED_DEFAULT, seeds=3, machine=True)
def default_is_recorded_only_with_its_addition(patch: pytest.MonkeyPatch) -> None:
    """A command may store the leader's default by leaving it out, and the next leader has another."""
    replaces(RowsCode.amended, lambda _, spec: spec).plant(patch)


@bug(Property.COMMITTED_RUNS, Property.TIP, seeds=5, machine=True)
def attribute_has_the_default_of_the_code(patch: pytest.MonkeyPatch) -> None:
    """An attribute without rows ignores the recorded default, so an edit changes its value."""
    replaces(DeclaredState.attributes_with, lambda state, _: dict(state.attributes)).plant(patch)


@bug(Property.COMMITTED_RUNS, Property.TIP, seeds=5, machine=True)
def field_has_the_default_of_the_code(patch: pytest.MonkeyPatch) -> None:
    """A row that lacks a field ignores the recorded default, so an edit changes its value."""
    of_field = Defaults.of_field

    def of_code(defaults, cls, field):
        return of_field(defaults._replace(fields={}), cls, field)

    replaces(of_field, of_code).plant(patch)


@bug(Property.RECORDED_DEFAULT, seeds=10, machine=True, scenario=_ROLLOUTS)
def used_default_is_replaced(patch: pytest.MonkeyPatch) -> None:
    """A leader ignores the marks, and replaces or drops a default on which rows depend."""

    def hide_flags(meanwhile):
        meanwhile.setattr(f"{RowsCode.__module__}.usage_flags_in", lambda _: frozenset())

    within(RowsCode.amended, Patches(hide_flags)).plant(patch)


@bug(Property.VERSION_IN_FORCE, seeds=20, machine=True, scenario=_REMOVALS)
def narrowing_ignores_the_rows(patch: pytest.MonkeyPatch) -> None:
    """The leader records the removal of an enum member that a row holds."""
    skips(Transition._require_fit).plant(patch)


@bug(Property.FITTING_CODE_RUNS, seeds=5, machine=True)
def edited_default_is_refused(patch: pytest.MonkeyPatch) -> None:
    """A member stops if a default in its code differs from the recorded one."""
    edit = default_edits._edit

    def refuse(*arguments):
        for change in edit(*arguments):
            yield change._replace(verdict=default_edits.Verdict.NEEDS_MARK)

    replaces(edit, refuse).plant(patch)
