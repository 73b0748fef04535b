"""Why the upgrade to a new machine version or schema failed, and how the other members learn of that."""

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
        version: The machine version that the failed attempt was to put in force.
        error: The class name of the exception.
        reason: The exception's text. It may quote any data, so only the caller of an upgrade gets it.
        misfit: A text that names the rows which the new schema does not allow, or "" if the cause
            is another.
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
        """The cause of the failure, for a member's status. It may quote the keys of rows, but no values."""
        return self.misfit or f"the migration failed with {self.error:.200}"


def announce(failure: MigrationFailure | None, bonds: Iterable[Bond]) -> None:
    """Send this node's migration failure, or the news that it is cleared, to each peer that lacks it."""
    summary = failure.summary if failure else ""
    for bond in bonds:
        if bond.announced_failure != summary:
            bond.announced_failure = summary
            bond.send(UpgradeFailure(summary))
