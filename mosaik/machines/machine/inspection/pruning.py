"""`Pruner` cuts an encoded record down to the fields that a search tests.

Decoding takes most of a scan's time. A pruned record decodes sooner, and many rows have the same one, so that
their test can be cached. See `cells` and `stream` for the encoding.
"""

from collections.abc import Collection
from typing import Any, Final

from mosaik.machines.machine.cells import find_header
from mosaik.machines.machine.inspection.attributes import Attributes
from mosaik.state_machine.values.stream import pack, unpack

#: The class of every token that is no atom.
_STRUCTURE: Final[Any] = list


class Pruner:
    """Keeps the ``wanted`` fields of the records in the container that is stored as ``name``."""

    def __init__(self, attributes: Attributes, name: str, wanted: Collection[str]) -> None:
        self._classes: Final = attributes.classes
        self._rows: Final = attributes.rows_of(name)
        self._wanted: Final = {*wanted}
        #: The results of `_find_kept`.
        self._kept: Final[dict[bytes, list[bool]]] = {}

    def prune(self, cell: bytes) -> bytes:
        """Return a cell with None in every other field, or the cell itself if it cannot be pruned."""
        tokens = unpack(cell)
        is_flat = tokens[-1] is not None
        first: Any = [len(tokens) - 1, tokens[-1]] if is_flat else tokens[0]
        if type(first) is not _STRUCTURE:
            return cell
        if (kept := self._kept.get(first[1])) is None:
            kept = self._kept[first[1]] = self._find_kept(first[1])
        if not kept:
            return cell
        pruned: list[Any] = [first]
        headers, at = [first[1]], 0 if is_flat else 1
        for is_kept in kept:
            start, end = at, at + 1
            while at < end:
                token = tokens[at]
                at += 1
                if type(token) is not _STRUCTURE:
                    continue
                if len(token) == 1:  # It refers to an earlier object, which may be cut.
                    if is_kept:
                        return cell
                    continue
                end += token[0]
                if type(token[1]) is int:  # It stands for an earlier header, which may be cut too.
                    token[1] = headers[token[1]]
                else:
                    headers.append(token[1])
            pruned += tokens[start:end] if is_kept else (None,)
        # One more None ends a cell that is not flat.
        return pack(pruned + [None] * (first[0] - len(kept) + 1))

    def _find_kept(self, header: bytes) -> list[bool]:
        """Return for each field up to the last wanted one whether it is wanted, or [] if one is absent."""
        fields = self._classes.fields_in(find_header(self._rows, header))
        if not self._wanted.issubset(fields):
            return []
        kept = [each in self._wanted for each in fields]
        return kept[: len(kept) - kept[::-1].index(True)]
