"""What an operator and the leader send each other for one step of a bulk correction."""

from typing import Final, NamedTuple, Self

import msgspec

from mosaik.protocol.operators.row_messages import Condition

MAX_STEP_ROWS: Final = 4096
STEPS_NEED_UPGRADE: Final = (
    "a correction with --where needs mosaik 0.18 or later on every member. Upgrade or remove the older "
    "members, or correct single rows by their keys"
)
_BASE: Final = 1 << 16


class Step(msgspec.Struct, frozen=True):
    """One edit, and the next rows in which to make it if they still meet the `conditions`.

    `fields` is as in `Edit`. `ids` is a list in MessagePack, with the id under which each row is stored.
    """

    attribute: str
    conditions: list[Condition]
    fields: dict[str, str] | None
    ids: bytes


class StepResult(NamedTuple):
    """How many rows a step has `visited`, how many of them it `changed`, and how many it left `unchanged`.

    The unchanged rows already had the new values. The others are gone, or no longer meet the conditions.
    """

    visited: int = 0
    changed: int = 0
    unchanged: int = 0

    def pack(self) -> int:
        """Return the counts as one number, which is the only result that a correction may have in the log."""
        return (self.visited * _BASE + self.changed) * _BASE + self.unchanged

    @classmethod
    def unpack(cls, number: int) -> Self:
        return cls(number // _BASE**2, number // _BASE % _BASE, number % _BASE)
