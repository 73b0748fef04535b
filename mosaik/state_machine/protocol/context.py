"""What a state machine knows about the command that it runs."""

from typing import NamedTuple

from mosaik.primitives.hard_state import LogId
from mosaik.primitives.position import Cursor


class ApplyContext(NamedTuple):
    """Information about the command being applied. It is the same on every node.

    Attributes:
        cursor: The term and index of the command's log entry.
        time_ms: The log time of the entry, in Unix milliseconds. It follows the leader's wall
            clock, advances by elapsed time while that clock is wrong, and never decreases. Use it
            instead of reading a clock.
        group: The group's id.
        checksum: The entry's checksum, which also covers all earlier entries.
        version: The machine version in force when the entry was appended. New code must give an
            entry the meaning that it had in that version.
        caller: The name in the credential of the client that sent the command, as a member verified
            it. It is None for a member, a client with the group key and a timer.
    """

    cursor: Cursor
    time_ms: int
    group: bytes
    checksum: int = 0
    version: int = 1
    caller: str | None = None

    @property
    def log_id(self) -> LogId:
        """The term, index and checksum of the command's log entry, for `StateMachine.last_applied`."""
        return LogId(self.cursor.term, self.cursor.index, self.checksum)
