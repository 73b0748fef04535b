"""The one place that chooses a `MachineKind`."""

from typing import Protocol, runtime_checkable

from mosaik.groups.runtime.machine.apply import AnyMachine
from mosaik.groups.runtime.machine.kind import MachineKind
from mosaik.groups.runtime.machine.replay.kind import ReplayKind


@runtime_checkable
class _HasKind(Protocol):
    """A machine that brings its own kind, as `Machine` does. So the runtime need not import it."""

    def _mosaik_kind(self) -> MachineKind: ...


def kind_of(machine: AnyMachine) -> MachineKind:
    """Return a new kind for a machine. Raise `ConfigError` if its versions cannot be recorded."""
    if isinstance(machine, _HasKind):
        return machine._mosaik_kind()  # pyright: ignore[reportPrivateUsage]
    return ReplayKind(machine)
