"""What an operator and a member send each other to show and correct single rows of a `Machine`."""

import re
from typing import Any, Final, Literal

import msgspec

from mosaik.errors import ConfigError
from mosaik.primitives.machine_spec import MachineSpec

#: The context with which a member that has an encryption key encrypts the rows, as it does a backup.
ROWS_CONTEXT: Final = b"rows for an operator"
#: The context with which an operator encrypts no bytes at all, to prove that it has a key.
PROOF_CONTEXT: Final = b"an operator has this key"
#: The bytes of the length that precedes each part of the answer to a search.
LENGTH_BYTES: Final = 4
_CONDITION: Final = re.compile(r"([^<>=]*?)(!=|<=|>=|<>|=|<|>)(.*)", re.DOTALL)


class Edit(msgspec.Struct, frozen=True):
    """A change of one row. `key` is None for an attribute that is one row.

    `fields` has the new text for each dotted path, where "" is the whole value. None deletes the row.
    """

    attribute: str
    key: str | None
    fields: dict[str, str] | None


class Condition(msgspec.Struct, frozen=True, array_like=True):
    """A comparison of the value at the dotted path `field` of a row with the value that `text` spells."""

    field: str
    operator: Literal["=", "!=", "<", "<=", ">", ">="]
    text: str


def parse_condition(text: str) -> Condition:
    """Read a condition such as "attempt>=3" or "state = done". Raise `ConfigError` if it is malformed."""
    found = _CONDITION.fullmatch(text) if type(text) is str else None
    if found is None or not found[1].strip():
        raise ConfigError(
            "a condition is FIELD=VALUE, such as status=open, or has !=, <, <=, > or >= in place of =; "
            "put it in quotes in a shell"
        )
    field, operator, value = found.groups()
    # A value may start with a space, unless one also precedes the operator.
    parts = (
        field.strip(),
        operator.replace("<>", "!="),
        value.lstrip() if field[-1] == " " else value,
    )
    return msgspec.convert(parts, Condition)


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


class RowPage(msgspec.Struct, array_like=True):
    """A part of the result of a search among `total` rows, of which it has `tested` some more.

    `count` of those match. Depending on the request, `rows` has their stored keys and values, or `ids` has
    what identifies each within its attribute.
    """

    total: int
    tested: int = 0
    count: int = 0
    rows: list[tuple[Any, Any]] = []
    ids: list[Any] = []
