"""Bugs in the handling of commands that raise an exception."""

from typing import Any

import pytest

from mosaik import Rejected
from mosaik.machines import ApplyContext
from tests.simulation import Property
from tests.simulation.bugs.bug import bug
from tests.simulation.world.machine import RecordingMap

__all__: list[str] = []


@bug(Property.MACHINES_EQUAL, Property.WEAK_READ, Property.ACKNOWLEDGED, seeds=5, exceptions=True)
def exception_counts_as_rejection(patch: pytest.MonkeyPatch) -> None:
    """A replica continues with what a command changed before it raised."""
    apply = RecordingMap.apply

    def apply_or_reject(self: RecordingMap, command: Any, context: ApplyContext) -> Any:
        try:
            return apply(self, command, context)
        except ZeroDivisionError as error:
            raise Rejected(str(error)) from error

    patch.setattr(RecordingMap, "apply", apply_or_reject)
