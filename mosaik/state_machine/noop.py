"""A state machine without state, for groups that only elect a leader."""

from collections.abc import Iterable
from typing import Any, Final

from mosaik.primitives.ids import Digest
from mosaik.state_machine.protocol.concurrent_snapshots import copies_state
from mosaik.state_machine.protocol.inherited_snapshots import has_complete_snapshots
from mosaik.state_machine.protocol.state_machine import ApplyContext, StateMachine

_SIGNATURE: Final = Digest("mosaik.machines.NoOp")


class NoOp(StateMachine[None, None, None]):
    """A state machine without state. Its only command, query and result is None."""

    @property
    def command_type(self) -> Any:
        return None

    @property
    def query_type(self) -> Any:
        return None

    @property
    def result_type(self) -> Any:
        return None

    def signature(self) -> Digest:
        return _SIGNATURE

    def apply(self, command: None, context: ApplyContext) -> None:
        """Do nothing."""

    def query(self, query: None) -> None:
        """Return None. A strong query still waits until all earlier commands are applied."""

    def reset(self) -> None:
        """Do nothing."""

    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        """Return no chunks."""
        return ()

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Do nothing."""

    @property
    def supports_snapshots(self) -> bool:
        """False for a subclass that adds attributes or overrides `apply`, but not `snapshot`."""
        return has_complete_snapshots(self, NoOp, ())
