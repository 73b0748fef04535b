"""The conventions that exported and imported files share, so that an import gives the exported rows back.

An import skips the rows of a CSV file that look empty or look like the header. If such a row is data, an
export marks it: with quotes, which its header does not have, or with `NULL_ROW`.
"""

import re
from collections import deque
from datetime import datetime, time
from math import isfinite
from typing import Any, Final

import msgspec

from mosaik.encoding.clocks import show_clock

#: The name of the column that holds the key of a row. No model can have such a field.
KEY_COLUMN: Final = "_key"
#: JSON has no such numbers, so they are text.
NOT_FINITE: Final = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}
COLLECTIONS: Final = (list, tuple, deque, set, frozenset)
JSON_SCALARS: Final = frozenset((type(None), bool, int, str))
#: Without quotes and before only empty cells, this says that all cells of a CSV row are null.
NULL_ROW: Final = r"\N"

#: A spreadsheet may run a text that starts so, whether or not it has quotes.
_FORMULA: Final = r"(?:[\t\r]|\s*[-=+@\uff0d\uff1d\uff0b\uff20])"
_needs_apostrophe: Final = re.compile(f"'*+{_FORMULA}").match
_has_apostrophe: Final = re.compile(f"'++{_FORMULA}").match
#: Where two files were joined, a byte order mark precedes a name and its quotes.
_without_spacing: Final = re.compile(r'[-\s_"\ufeff]').sub
#: Any cell may be compared with the names, also one of megabytes.
_MAX_NAME: Final = 1000


def json_scalar(value: Any) -> Any:
    """Convert a scalar of the standard library, such as a date or a `Decimal`, to a JSON type."""
    if value.__class__ in JSON_SCALARS:
        return value
    if isinstance(value, float):
        return value if isfinite(value) else NOT_FINITE[str(value)]
    if isinstance(value, datetime | time):
        return show_clock(value)
    try:
        return msgspec.to_builtins(value)
    except TypeError:  # such as a time zone
        return str(value)


def escape_formula(text: str) -> str:
    """Put an apostrophe before a text that a spreadsheet would run, or that looks as if it had got one."""
    return f"'{text}" if _needs_apostrophe(text) else text


def unescape_formula(text: str) -> str:
    """Undo `escape_formula`. Any other apostrophe stays, as in ``'t Hooft``."""
    return text[1:] if _has_apostrophe(text) else text


def fold_name(name: str) -> str:
    """Return what all spellings of a column's name have in common, such as ``Order ID`` and ``order_id``."""
    return _without_spacing("", name[:_MAX_NAME]).casefold()
