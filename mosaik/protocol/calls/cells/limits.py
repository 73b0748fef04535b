"""The limits of one imported row, which are checked before the row is expanded in memory."""

import re
from typing import Final

#: The most characters of an imported row: twice a `Machine`'s largest command, because text is longer.
#: Limit: An imported row
#: Value: {MAX_ROW_SIZE:size} of text, and {MAX_VALUES} values
#: Beyond it: The row is refused.
#: Remedy: Split the row, or look for a missing quote or line end.
#: Note: A larger row of a CSV file stops even an import with `--keep-going`, because it is not known where
#:     that row ends. The command that a row becomes also has the [limits of a
#:     call](docs/reference/limits.md#calls).
MAX_ROW_SIZE: Final = 8 << 20
#: The most cells of a CSV row, and the most values in a cell. It is what a `Machine` allows in a command.
MAX_VALUES: Final = 100_000

_REMEDY: Final = "split it, or look for a missing quote or line end"
#: The text up to where the next value starts.
_JSON_VALUE: Final = rb'(?:[^",\[{]++|"(?:[^"\\]++|\\.)*+")*+[,\[{]'


def row_too_large() -> ValueError:
    """Return the error for an imported row that is larger than `MAX_ROW_SIZE`."""
    return ValueError(f"the row exceeds the limit of {MAX_ROW_SIZE >> 20} MiB; {_REMEDY}")


def too_many_values() -> ValueError:
    """Return the error for an imported row that has more than `MAX_VALUES` values."""
    return ValueError(f"the row exceeds the limit of {MAX_VALUES:,} values; {_REMEDY}")


def check_json(encoded: bytes) -> None:
    """Raise `ValueError` if a JSON text has too many values, without building them."""
    if len(encoded) > MAX_VALUES and re.match(b"(?:%s){%d}+" % (_JSON_VALUE, MAX_VALUES), encoded):
        raise too_many_values()


def check_csv(row: str, separator: str) -> None:
    """Raise `ValueError` if the text of a CSV row has too many cells, without building them."""
    cell = f'(?>(?:"[^"]*+")*+[^{separator}]*+{separator})'
    if re.match(f"{cell}{{{MAX_VALUES}}}+", row):
        raise too_many_values()
