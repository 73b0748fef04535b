"""`CellReader`, which converts a cell of an imported file to the type that its argument or field declares.

Each cell is converted to JSON, and is then decoded like an argument of ``mosaik execute``. The declared type
alone decides how the text of a CSV cell becomes JSON, so "007" is never a number in one CSV row and a text in
the next. A cell that does not decode is tried once more, in the spelling that JSON has for that type. For
numbers and dates, that spelling follows from the `Notation` of the whole column.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from types import NoneType
from typing import Any, Final, Literal, NotRequired, Required, get_args, get_origin

import msgspec

from mosaik.encoding.annotations import annotations_within, bare_type, class_in, union_members
from mosaik.encoding.codec import json_decoder
from mosaik.encoding.masking import MASK, excluded_fields
from mosaik.encoding.records import fields_of, is_model, is_record
from mosaik.encoding.registered import CONVERTERS
from mosaik.encoding.tabular import COLLECTIONS, NOT_FINITE, json_scalar
from mosaik.encoding.text_form import is_textual
from mosaik.encoding.wire_type import extended, validated_class
from mosaik.primitives.ids import Digest
from mosaik.protocol.calls.cells.dialect import Dialect
from mosaik.protocol.calls.cells.fractions import FINE_FRACTION, cut_fractions, is_clock
from mosaik.protocol.calls.cells.limits import check_json
from mosaik.protocol.calls.cells.notation import (
    MAX_RESPELLED,
    DateNotation,
    Notation,
    NumberNotation,
    Place,
)
from mosaik.protocol.calls.cells.spellings import respell_time

#: What an empty cell gives if the argument or field should get its default.
OMITTED: Final = object()

_BARE_MASK: Final = MASK.encode()
_MASK_IN_JSON: Final = msgspec.json.encode(MASK)
_BOOLEANS: Final = {"true": b"true", "false": b"false"}
_USUAL_BOOLEANS: Final = {
    spell(str(it)): it for it in (True, False) for spell in (str.lower, str.title, str.upper)
}
#: As PostgreSQL, SQLite and people write them.
_OTHER_BOOLEANS: Final = {
    **dict.fromkeys(("t", "yes", "1"), "true"),
    **dict.fromkeys(("f", "no", "0"), "false"),
}
_SIMPLE_TYPES: Final = {
    of: cls for cls in (str, int, float, bool, date, Decimal) for of in (cls, cls | None)
}
#: How R, pandas, spreadsheets and databases write that a value is missing, and the types in which they count.
#: A dash is not among them, because it means zero in accounts.
_MISSING: Final = {"n/a", "na", "n.a.", "#n/a", "<na>", "null", "none", "nan", "nat"}
_MAY_BE_MISSING: Final = {int, float, Decimal, bool, date, datetime, time, timedelta}
#: From here on, a float stands for several whole numbers.
_INEXACT: Final = 2**53
_whole_float: Final = re.compile(rb"(-?\d{1,1000})\.0+").fullmatch
_ARRAY: Final = 'as a JSON array, such as ["a", "b"] or [1, 2]'
#: How to write a value, by the start of msgspec's error for it.
_FORMS: Final = {
    "Invalid RFC3339 encoded datetime": "as in 2026-03-01 14:30:00, with Z or +01:00 for a time zone",
    "Invalid RFC3339 encoded date": "as in 2026-03-01",
    "Invalid RFC3339 encoded time": "as in 14:30:00, with Z or +01:00 for a time zone",
    "Invalid decimal string": "in digits and without a unit, such as 12.50",
    "Invalid ISO8601 duration": "as in PT90S or P1DT2H",
    "Expected `array": _ARRAY,
    "Expected `bool": "as true or false",
}
_is_exact: Final = re.compile(
    rb'"[-\d]{10}[T ][:\d]{8}(?:\.\d{1,6})?(?:Z|[-+]\d\d:\d\d)?"'
).fullmatch
_decode_timestamp: Final = msgspec.json.Decoder(datetime).decode
_encode_lines: Final = msgspec.json.Encoder(enc_hook=str).encode_lines
_STANDARD: Final = Dialect()
_NOT_FINITE: Final = {
    f"{quote}{text}{quote}".encode(): float(text)
    for text in (*NOT_FINITE, *NOT_FINITE.values())
    for quote in ("", '"')
}


class CellReader:
    """Converts the cells of one column to the type ``of``.

    ``is_optional`` says that the field has a default, which an empty cell may get. ``is_text`` says that the
    file writes every type as text, as CSV does.

    Attributes:
        is_numeric: Whether all values are numbers.
        notation: How the column writes its numbers or dates, if it has such.
        cut_times: How many times have lost a digit other than 0.
    """

    def __init__(
        self,
        of: Any,
        *,
        is_optional: bool,
        is_text: bool,
        dialect: Dialect = _STANDARD,
    ) -> None:
        if get_origin(of) in (Required, NotRequired):
            is_optional = get_origin(of) is NotRequired
            of = get_args(of)[0]
        self._decode = json_decoder(extended(of), construct=True)
        self._is_optional = is_optional
        self._is_text = is_text
        self._refuses_mask = not dialect.keep_asterisks
        self.cut_times = 0
        self._of = of
        self._simple_class = next((cls for it, cls in _SIMPLE_TYPES.items() if it == of), None)
        classes = {*_classes_of(of)}
        self._allows_none = bool(classes & {NoneType, Any, object})
        self._classes = classes - {NoneType, msgspec.UnsetType}
        self._takes_only_text = all(map(_is_text_in_json, self._classes))
        self._takes_only_numbers = float in classes and self._classes <= {int, float}
        self._takes_any_text = str in map(class_in, union_members(of)) and self._takes_only_text
        self.is_numeric = bool(self._classes) and self._classes <= {int, float, Decimal}
        self.notation: Notation | None = None
        if self.is_numeric and (is_text or self._takes_only_text):
            self.notation = NumberNotation(dialect.decimal_mark, is_whole=self._classes == {int})
        elif self._classes in ({date}, {datetime}):
            self.notation = DateNotation(dialect.date_order, has_time=datetime in classes)
        parts = [part for _, part in annotations_within(of)]
        self._has_clock = any(map(is_clock, [of, *parts]))
        within = map(class_in, parts)
        self._has_excluded = any(map(excluded_fields, filter(is_model, within)))

    @property
    def _has_decimal_comma(self) -> bool:
        """Whether 1.234 would decode as the wrong number."""
        return self.notation is not None and self.notation.reading == "comma"

    @property
    def needs_votes(self) -> bool:
        """Whether the column has a notation whose reading is still open."""
        return self.notation is not None and self.notation.reading is None

    def vote(self, cells: Sequence[Any], places: Sequence[Place], *, has_commas: bool) -> None:
        """Let some cells vote on the `notation`; see `Notation.count`."""
        assert self.notation is not None
        if self.notation.may_learn_from(_encode_lines(cells).decode()):
            texts = [self._text_in(cell) or "" for cell in cells]
            self.notation.count(texts, places, has_commas=has_commas)

    def specialized(self) -> Callable[[Any], Any]:
        """Return a function that equals `read`, but is faster for the usual cells of a simple type."""
        cls, read = self._simple_class, self.read
        if self._of in (datetime, datetime | None):
            return self._read_timestamp
        if cls is None or self._has_decimal_comma:
            return read
        decode: Callable[[Any], Any] = msgspec.json.Decoder(cls).decode
        if self._is_text and cls in (date, Decimal):
            decode = partial(msgspec.convert, type=cls)
        elif self._is_text and cls is bool:
            decode = _USUAL_BOOLEANS.get
        encoded_class = str if self._is_text and cls is not str else msgspec.Raw

        def read_simple(cell: Any) -> Any:
            value = cell
            if cell.__class__ is encoded_class:
                try:
                    value = decode(cell)
                except ValueError:
                    return read(cell)
            return (
                value
                if value.__class__ is cls and (cls is not str or value != MASK)
                else read(cell)
            )

        return read_simple

    def _read_timestamp(self, cell: Any) -> Any:
        """Do the same as `read`, but faster for a timestamp that needs no change."""
        if cell.__class__ in (str, msgspec.Raw) and _is_exact(encoded := msgspec.json.encode(cell)):
            try:
                return _decode_timestamp(encoded)
            except ValueError:
                pass
        return self.read(cell)

    def read(self, cell: Any) -> Any:
        """Return the value of a cell, or `OMITTED` if the field gets its default. Raises `ValueError`."""
        if cell is None:
            return self._read_empty()
        if self._has_decimal_comma and (text := self._text_in(cell)) is not None:
            return self._read_respelled(text)
        encoded = self._as_json(cell)
        try:
            return self._read_json(encoded)
        except ValueError:
            if self._takes_any_text:
                raise
            if (text := self._text_in(cell)) is not None:
                return self._read_respelled(text)
            return self._read_loosely(encoded)

    def _text_in(self, cell: Any) -> str | None:
        """Return the text of a cell, unless it has none or the file should have had another type there."""
        if isinstance(cell, msgspec.Raw) and self._takes_only_text and bytes(cell)[:1] == b'"':
            return msgspec.json.decode(cell, type=str)
        return cell if isinstance(cell, str) and (self._is_text or self._takes_only_text) else None

    def _read_respelled(self, text: str) -> Any:
        if not (text := text.strip()) and self._is_text:
            return self._read_empty()
        if len(text) > MAX_RESPELLED:
            return self._read_json(self._as_json(text))
        if self.notation is not None:
            text = self.notation.respell(text)
        elif self._classes == {bool}:
            text = _OTHER_BOOLEANS.get(text.lower(), text)
        elif self._classes == {time}:
            text = respell_time(text)
        return self._read_loosely(self._as_json(text))

    def _read_loosely(self, encoded: bytes) -> Any:
        """Like `_read_json`, but also take a whole float for an int, and a word for a missing value."""
        whole = _whole_float(encoded) if self._classes == {int} else None
        if whole and abs(int(whole[1])) >= _INEXACT:
            raise ValueError(
                "so large a number may have lost digits as a float; save the column as integers"
            )
        try:
            return self._read_json(whole[1] if whole else encoded)
        except ValueError:
            word = encoded.strip(b'" ').lower().decode("latin-1")
            if word not in _MISSING or not self._classes <= _MAY_BE_MISSING:
                raise
        return self._read_empty()

    def _read_json(self, encoded: bytes) -> Any:
        if encoded == b"null":
            return self._read_empty()
        # The type does not matter: the command may take a `str`, and make a secret of it.
        if self._refuses_mask and (_MASK_IN_JSON in encoded or encoded == _BARE_MASK):
            raise ValueError(
                "this may be a secret that an export has masked; put the real one in its place, or pass "
                "--keep-asterisks if it is ordinary text"
            )
        if self._takes_only_numbers and encoded in _NOT_FINITE:
            return _NOT_FINITE[encoded]
        check_json(encoded)
        cut = 0
        try:
            if self._has_clock and FINE_FRACTION.search(encoded):
                encoded, cut = cut_fractions(encoded, self._of)
            value = self._decode(encoded)
        except RecursionError:
            raise ValueError("the value is nested too deeply; flatten it") from None
        except msgspec.ValidationError as error:
            for start, form in _FORMS.items():
                if str(error).startswith(start):
                    raise ValueError(f"{error}; write it {form}") from None
            raise
        except msgspec.DecodeError:
            names = " or ".join(sorted(getattr(it, "__name__", "a value") for it in self._classes))
            form = 'as in JSON, such as 12, 0.5, true, [1, 2] or "text"'
            if self.is_numeric:
                form = "in digits and without a unit, such as 12 or -3"
            elif self._classes == {bool}:
                form = "as true or false"
            elif self._classes <= {*COLLECTIONS}:
                form = _ARRAY
            raise ValueError(f"expected {names}, written {form}") from None
        if self._has_excluded:
            _require_excluded_fields(value)
        self.cut_times += cut
        return value

    def read_extra(self, cell: Any) -> Any:
        """Read the cell of an extra field, which a Pydantic model allows but does not declare.

        Return `OMITTED` in place of None, because the column has a cell even in CSV rows that lack the field.
        """
        value = self.read(cell)
        return OMITTED if value is None else value

    def _read_empty(self) -> Any:
        if self._allows_none:
            return None
        if self._is_text and self._takes_any_text:
            return self._decode(b'""')
        if self._is_optional:
            return OMITTED
        raise ValueError(
            "the value is missing, but its type has neither None nor a default; fill it in"
        )

    def _as_json(self, cell: Any) -> bytes:
        if isinstance(cell, str):
            if self._is_text and not self._takes_only_text:
                return _BOOLEANS.get(cell.lower()) or cell.encode() or b"null"
            return msgspec.json.encode(cell)
        if isinstance(cell, msgspec.Raw):
            return bytes(cell)
        if isinstance(cell, Decimal) and not self._takes_only_text:
            return str(cell).encode()
        if isinstance(cell, bytes) and self._classes & {str, Any, object}:
            raise ValueError("the file has bytes, which would arrive as Base64; store them as text")
        return _encode(cell).encode()


def describe_lacking(cls: Any, field: str) -> str:
    """Return the error message for a file that lacks a Pydantic field which has ``exclude=True``.

    An export leaves such a field out, so importing the export would silently give the field its default.
    """
    return (
        f"{cls.__name__}.{field} is missing. It has exclude=True, so an export leaves it out; add it "
        "with its real value or its default"
    )


def _require_excluded_fields(value: Any) -> None:
    """Raise `ValueError` if a Pydantic model within a value was not given a field that has ``exclude=True``.

    An export leaves such a field out, so importing the export would silently give the field its default.
    """
    cls = value.__class__
    if is_model(cls) and (lacking := excluded_fields(cls) - value.model_fields_set):
        raise ValueError(describe_lacking(cls, min(lacking)))
    parts: Iterable[Any] = ()
    if is_record(cls):
        parts = [getattr(value, field.name, None) for field in fields_of(cls)]
    elif issubclass(cls, (dict, *COLLECTIONS)):
        parts = value.values() if issubclass(cls, dict) else value
    for part in parts:
        _require_excluded_fields(part)


#: msgspec would turn a NaN into null.
_encode: Final = json.JSONEncoder(default=json_scalar).encode


def _classes_of(of: Any) -> Iterator[Any]:
    """Yield the class of each member of a union. For an enum or a `Literal`, yield its values' classes."""
    for member in union_members(of):
        cls = class_in(member)
        if cls is Literal or (isinstance(cls, type) and issubclass(cls, Enum)):
            constants: Any = get_args(bare_type(member)) or cls
            yield from (getattr(each, "value", each).__class__ for each in constants)
        else:
            yield validated_class(cls) or cls or NoneType


def _is_text_in_json(cls: Any) -> bool:
    return is_textual(cls) or cls in CONVERTERS or Digest in getattr(cls, "__mro__", ())
