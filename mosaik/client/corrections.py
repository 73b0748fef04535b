"""The edits with which an `Operator` corrects rows of a `Machine`, and the preview of their effect."""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from mosaik.errors import ConfigError
from mosaik.protocol.operators.operations import ApplyCorrection
from mosaik.protocol.operators.row_messages import Edit

#: With the reason, the edits must fit into an operator's request.
#: Limit: The edits of one correction
#: Value: {MAX_EDITS_BYTES:size} as JSON, and the time limit of one command
#: Beyond it: The correction is refused, and no edit is applied.
#: Remedy: Split it into several corrections, or select the rows with `--where`.
MAX_EDITS_BYTES: Final = 240 * 1024
#: Limit: The reason of a correction
#: Value: One line of {_MAX_REASON} characters
#: Beyond it: `ConfigError`
#: Remedy: Shorten it.
_MAX_REASON: Final = 1000


class RowEdit(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A change of one row. Keys and values are sent as JSON, which the leader reads as the declared types.

    Attributes:
        attribute: The name of the machine's attribute.
        key: The row's key. Omit it for an attribute that is one row. A key alone is added to a set.
        fields: The new values by path, such as ``{"address.city": "Oslo"}``.
        value: The value of a new row, or of a row that is not a record.
        delete: Delete the row.
    """

    attribute: str
    key: Any = msgspec.UNSET
    fields: Mapping[str, Any] = {}
    value: Any = msgspec.UNSET
    delete: bool = False


class CorrectedRow(NamedTuple):
    """A row that a correction changes. The fields are as in `RowChange`, so secrets are masked."""

    attribute: str
    key: Any
    before: Any
    after: Any


class CorrectionPreview(msgspec.Struct, frozen=True):
    """What a correction would do. Pass it to `Operator.apply_correction`.

    Attributes:
        changes: The rows that would change, including those that `Machine.on_correction` changes.
        events: The keys of the events that it would emit.
        backfills: The unfinished backfills that may still visit these rows.
    """

    changes: list[CorrectedRow]
    events: list[str]
    backfills: list[str]
    _request: ApplyCorrection


def check_reason(reason: object) -> None:
    """Raise `ConfigError` unless this can be recorded as the reason of a correction."""
    if not isinstance(reason, str) or not reason.strip() or len(reason) > _MAX_REASON:
        raise ConfigError(f"give a reason of 1 to {_MAX_REASON:,} characters, for the history")
    if not reason.isprintable():
        raise ConfigError("the reason must be one line of printable text")


def encode_edits(edits: Iterable[RowEdit]) -> str:
    """Return the edits as a member expects them, or raise `ConfigError`. No error quotes a value."""
    encoded: list[bytes] = []
    size = 0
    for number, edit in enumerate(edits, 1):
        try:
            encoded.append(msgspec.json.encode(_as_text(edit)))
        except (TypeError, UnicodeError, RecursionError) as error:
            problem = error if isinstance(error, TypeError) else "it is not valid UTF-8 or JSON"
            raise ConfigError(f"edit {number}: {problem}") from None
        if (size := size + len(encoded[-1]) + 1) > MAX_EDITS_BYTES:
            raise ConfigError(
                f"the edits exceed {MAX_EDITS_BYTES // 1024} KiB at edit {number}; split them into "
                "several corrections"
            )
    if not encoded:
        raise ConfigError("there are no edits; give at least one")
    return f"[{b','.join(encoded).decode()}]"


def _as_text(edit: object) -> Edit:
    if not isinstance(edit, RowEdit):
        raise TypeError(f"pass a RowEdit, not a {type(edit).__name__}")
    values = dict(edit.fields) | ({} if edit.value is msgspec.UNSET else {"": edit.value})
    if edit.delete and values:
        raise TypeError("it both deletes the row and sets it; choose one")
    key = None if edit.key is msgspec.UNSET else _json(edit.key)
    fields = {path: _json(value) for path, value in values.items()}
    return Edit(edit.attribute, key, None if edit.delete else fields)


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()
