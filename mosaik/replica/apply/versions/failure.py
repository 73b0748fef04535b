"""Why a new version or schema did not come into force, and how the other members learn of that."""

from collections.abc import Iterable
from typing import Final, NamedTuple, Self

from mosaik.errors import ApplyError, DuplicateKey
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.bonds.wire import UpgradeFailure
from mosaik.state_machine.protocol.calls import preview
from mosaik.state_machine.protocol.schema_change import RowDoesNotFit

_MAX_CHARS: Final = 2048


class MigrationFailure(NamedTuple):
    """A migration, or a check of the stored values, that has failed on this node.

    Attributes:
        version: The version that it did not reach or change.
        error: The class of its exception.
        reason: The exception's text. It may quote any data, so only the caller of an upgrade gets it.
        misfit: Names the rows that the schema does not allow, if that is the cause.
    """

    version: int
    error: str
    reason: str
    misfit: str

    @classmethod
    def of(cls, version: int, error: ApplyError) -> Self:
        cause, reason, misfit = error.__cause__, str(error), ""
        if isinstance(cause, RowDoesNotFit):
            reason = misfit = str(cause)
        elif isinstance(cause, DuplicateKey):
            misfit = (
                f"the index {cause.index} is unique, but the rows {' and '.join(map(preview, cause.keys))} "
                "have the same value. Change one with a command and run `mosaik upgrade`"
            )
        return cls(version, type(cause).__name__, reason[:_MAX_CHARS], misfit[:_MAX_CHARS])

    @property
    def summary(self) -> str:
        """The cause for a status. It quotes keys at most."""
        return self.misfit or f"the migration failed with {self.error:.200}"


def announce(failure: MigrationFailure | None, bonds: Iterable[Bond]) -> None:
    """Tell each peer that does not know yet of this node's failure, or of its end."""
    summary = failure.summary if failure else ""
    for bond in bonds:
        if bond.announced_failure != summary:
            bond.announced_failure = summary
            bond.send(UpgradeFailure(summary))
