"""`JsonLinesFile`, which reads a JSON object from each line."""

from collections.abc import Iterator
from typing import Final

import msgspec

from mosaik.cli.cluster.importing.files.base import Row, TextFile
from mosaik.protocol.calls.cells.limits import MAX_ROW_SIZE, check_json, row_too_large

_decode_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class JsonLinesFile(TextFile):
    """A file in which each row names its own columns."""

    has_header = False

    def rows(self) -> Iterator[Row]:
        for line in self._lines():
            if len(line) > MAX_ROW_SIZE:
                yield row_too_large()
            elif line.isspace():
                self.skipped["empty row"] += 1
            else:
                yield self._row(line)
            self.position += 1

    def _row(self, line: str) -> Row:
        try:
            # Each of several joined files may start with a byte order mark.
            check_json(encoded := line.removeprefix("\ufeff").encode())
            cells = _decode_object(encoded)
        except UnicodeError:
            return ValueError(self._describe_encoding())
        except (msgspec.DecodeError, RecursionError) as error:
            if "\0" in line:  # as in UTF-16
                return ValueError(self._describe_encoding())
            return ValueError(f"{error}; each line must be one JSON object")
        except ValueError as error:
            return error
        return tuple(cells), [*cells.values()]
