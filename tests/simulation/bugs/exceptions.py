"""Bugs in the voiding of commands that raise an exception."""

from __future__ import annotations

import pytest

from mosaik.groups.runtime.machine.failures import rule
from mosaik.groups.runtime.machine.failures.judge import Judge
from mosaik.groups.runtime.machine.failures.replica import Failures
from mosaik.groups.runtime.machine.host import MachineHost
from tests.planting import edits
from tests.simulation import Property
from tests.simulation.bugs.bug import bug

__all__: list[str] = []


@bug(Property.VOIDED, seeds=10, exceptions=True)
def dead_member_is_taken_not_to_have_applied(patch: pytest.MonkeyPatch) -> None:
    """A member acknowledges a command, applies it and dies, and the leader voids the command."""
    edits(Judge.end_broken, "else view.commit_index", "else applied").plant(patch)


@bug(Property.VOIDED, seeds=10, exceptions=True)
def attempt_after_restart_counts_as_first(patch: pytest.MonkeyPatch) -> None:
    """A member that has applied a command restarts with broken code, and consents to voiding it."""
    edits(Failures.on_raised, "error.index <= self._inherited", "False").plant(patch)


@bug(Property.VOIDED, seeds=10, exceptions=True)
def silence_is_taken_as_evidence(patch: pytest.MonkeyPatch) -> None:
    """The leader voids a command once a majority has raised."""
    edits(rule.blockers, "undecided.add(member.replica)", "pass").plant(patch)


@bug(Property.VOIDED, seeds=10, exceptions=True)
def replay_does_not_look_ahead(patch: pytest.MonkeyPatch) -> None:
    """A member restarts with fixed code, and applies a command before it has read its verdict."""
    start = "applier.applied if self.pending else view.commit_index"
    edits(Failures._search, "skip(applier.applied)", f"skip({start})").plant(patch)  # pyright: ignore[reportPrivateUsage]


@bug(Property.MACHINES_EQUAL, Property.WEAK_READ, Property.ACKNOWLEDGED, seeds=5, exceptions=True)
def state_is_not_rebuilt(patch: pytest.MonkeyPatch) -> None:
    """A replica keeps what a command changed before it raised."""
    edits(MachineHost._on_raised, "self.suspend()", "self.applier.hold()").plant(patch)  # pyright: ignore[reportPrivateUsage]
