"""Chooses how a state machine is replicated: its `MachineKind`."""

from typing import Protocol, runtime_checkable

from mosaik.replica.apply.applier import AnyMachine
from mosaik.replica.apply.kind import MachineKind
from mosaik.replica.apply.replay.kind import ReplayKind


@runtime_checkable
class _HasKind(Protocol):
    """A machine that supplies its own `MachineKind`, as `Machine` does.

    With this protocol, the package ``replica`` need not import `Machine`.
    """

    def _mosaik_kind(self) -> MachineKind: ...


def kind_of(machine: AnyMachine) -> MachineKind:
    """Return a new `MachineKind` for a machine. Raise `ConfigError` if the log cannot record its schemas."""
    if isinstance(machine, _HasKind):
        return machine._mosaik_kind()  # pyright: ignore[reportPrivateUsage]
    return ReplayKind(machine)
