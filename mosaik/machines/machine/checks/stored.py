"""Parse an encoded value into a tree, without creating objects of the application's classes."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from mosaik.machines.machine.rows.collection import Cell
from mosaik.machines.schema.subtyping import MAPPINGS
from mosaik.state_machine.values.classes import Header
from mosaik.state_machine.values.stream import unpack


@dataclass(slots=True, eq=False)
class Stored:
    """A parsed container or object: the `header` that describes its class, and its items or field values.

    Each of the `parts` is a plain value, such as a number, or another `Stored`. Cycles are possible.
    """

    header: Header
    parts: list[Any]

    def items(self) -> Iterator[tuple[Any, Any]]:
        """Yield the keys and values of a mapping."""
        count = len(self.parts) // 2
        return zip(self.parts[:count], self.parts[count:], strict=False)


def tokens_of(cell: Cell) -> list[Any]:
    """Return the unpacked items of any cell. One that is not saved yet gives `...`, which fits every type."""
    if type(cell) is not bytes:
        return [cell, None]
    return unpack(cell) if cell else [..., None]


def parse(tokens: list[Any], header_of: Callable[[bytes], Header]) -> Any:
    """Parse the unpacked items of an encoded value into a plain value or a `Stored` tree.

    `header_of` returns the description of a class by its id. See `cells` and `stream` for the format.
    """
    if tokens[-1] is not None:
        return Stored(header_of(tokens[-1]), tokens[:-1])
    headers: list[Header] = []
    numbered: list[Stored] = []
    root: list[Any] = []
    stack = [(root, 1)]
    for token in tokens[:-1]:
        while len(stack[-1][0]) == stack[-1][1]:
            stack.pop()
        parts = stack[-1][0]
        if token.__class__ is not list:
            parts.append(token)
        elif len(token) == 1:
            parts.append(numbered[token[0]])
        else:
            count, name = token
            if isinstance(name, bytes):
                headers.append(header_of(name))
            value = Stored(headers[name if isinstance(name, int) else -1], [])
            if value.header.has_identity:
                numbered.append(value)
            parts.append(value)
            stack.append((value.parts, count))
    return root[0]


def header_ids(tokens: list[Any]) -> list[bytes]:
    """Return the ids of the `Header` objects that the unpacked items of an encoded value refer to."""
    if tokens[-1] is not None:
        return tokens[-1:]
    return [it[-1] for it in tokens if it.__class__ is list and it[-1].__class__ is bytes]


def holding(container: Header, key: Any, value: Any) -> Stored:
    """Wrap one row in a container of its own, so that it can be checked against the attribute's type."""
    if container.name == "deque":
        return Stored(container, [value, None])
    if container.name == "defaultdict":
        return Stored(container, [key, value, None])
    return Stored(container, [key, value] if container.name in MAPPINGS else [key])
