"""What an operator and a member send each other to show and correct single rows of a `Machine`."""

from typing import Any, Final

import msgspec

from mosaik.primitives.machine_spec import MachineSpec

#: The context with which a member that has an encryption key encrypts the rows, as it does a backup.
ROWS_CONTEXT: Final = b"rows for an operator"


class Edit(msgspec.Struct, frozen=True):
    """A change of one row. `key` is None for an attribute that is one row.

    `fields` has the new text for each dotted path, where "" is the whole value. None deletes the row.
    """

    attribute: str
    key: str | None
    fields: dict[str, str] | None


class Excerpt(msgspec.Struct):
    """Some rows of the state at `index`, as the changes that would store them. Secrets are not masked yet.

    For a preview, it also has the correction's `changes`, the keys of its `events`, the `hash` that the real
    command must carry, and the unfinished `backfills` over the attributes that it changes.
    """

    index: int
    time_ms: int
    spec: MachineSpec
    rows: list[Any]
    changes: list[Any] = []
    events: list[str] = []
    hash: int = 0
    backfills: list[str] = []
