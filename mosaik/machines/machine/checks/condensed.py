"""Reduce an encoded value of any size to the distinct kinds of its parts, so that its type check stays short.

A list of a thousand records has few kinds of item. The value fits a type if and only if a small example does,
which has one item of each kind.
"""

from collections.abc import Callable, Hashable, Mapping
from itertools import compress, count, product
from typing import Any, Final

from mosaik.machines.machine.checks.stored import Stored
from mosaik.machines.schema.model import Container, Schema
from mosaik.machines.schema.subtyping import CONTAINERS, MAPPINGS
from mosaik.state_machine.values.classes import Header

_CONTAINERS: Final = frozenset[str]().union(*CONTAINERS.values())
#: Their last part is not an item, but `maxlen` or the factory.
_WITH_OPTION: Final = ("deque", "defaultdict")
#: Hashing a kind recurses once for each level.
_MAX_DEPTH: Final = 32
#: Fewer items are walked faster than they are compared.
_MANY_ITEMS: Final = 16


def longest_tuple(schema: Schema) -> int:
    """Return the length of the longest tuple of fixed length in a schema, or 0 if it has none."""
    used = schema.reachable(each.type for each in schema.attributes.values())
    tuples = (it for it in used if isinstance(it, Container) and it.name == "tuple")
    return max((len(each.arguments) for each in tuples), default=0)


class Condensed:
    """The kinds of the parts of one encoded value, whose unpacked items are `tokens`.

    The kind of an atom is its class, or a class and a value if that is in `named`. The kind of any other
    value is the id of its header followed by the kinds of its parts. The items of a container that has more
    than `longest` are listed as one set, because their number and order cannot matter.

    Attributes:
        kind: The value's kind. Values of equal kinds fit the same types. It is None if the value holds one
            object twice, or is nested deeply.
    """

    def __init__(
        self,
        tokens: list[Any],
        named: Mapping[Any, Any],
        longest: int,
        header_of: Callable[[bytes], Header],
    ) -> None:
        self._is_flat: Final = tokens[-1] is not None
        if self._is_flat:
            tokens = [[len(tokens) - 1, tokens[-1]], *tokens]
        self._tokens: Final = tokens
        self._longest: Final = longest
        self._header_of: Final = header_of
        self._kinds: Final[list[Any]] = [*map(type, tokens)]
        if named:
            classes = set[type](map(type, named))
            for at in compress(count(), map(classes.__contains__, self._kinds)):
                if (token := tokens[at]) in named:
                    self._kinds[at] = self._kinds[at], token
        self.kind: Final = self._condense()

    def _condense(self) -> Hashable | None:
        tokens, kinds, longest = self._tokens, self._kinds, self._longest
        #: The id of each header in the order of first use, and its name if that is a container's.
        headers: list[tuple[bytes, str]] = []
        stack: list[tuple[list[Any], int, tuple[bytes, str]]] = []
        parts: list[Any] = []
        at, size, header = 0, 1, (b"", "")
        while True:
            if len(parts) == size:
                if not stack:
                    root: Hashable = parts[0]
                    return root
                name, container = header
                kind = (
                    name,
                    *(_merged(container, parts) if container and size > longest else parts),
                )
                parts, size, header = stack.pop()
                parts.append(kind)
            elif kinds[at] is not list:
                parts.append(kinds[at])
                at += 1
            elif len(tokens[at]) == 1 or len(stack) > _MAX_DEPTH:
                return None
            else:
                length, number = tokens[at]
                if type(number) is bytes:
                    found = self._header_of(number)
                    is_container = found.module == "." and found.name in _CONTAINERS
                    headers.append((number, found.name if is_container else ""))
                    number = -1
                at += 1
                inner, atoms = headers[number], kinds[at : at + length]
                if not self._is_flat and list in atoms:
                    stack.append((parts, size, header))
                    parts, size, header = [], length, inner
                    continue
                at += length
                is_long = inner[1] and length > longest
                parts.append((inner[0], *(_merged(inner[1], atoms) if is_long else atoms)))
                # The second item of a list, or the second value of a dict, may show what the others are like.
                if size > _MANY_ITEMS and len(parts) in (2, size // 2 + 2):
                    # The last part is left out, because it may be an option.
                    repeats = size - len(parts) - 1
                    if self._is_repeated(at - length - 1, length + 1, repeats):
                        parts += parts[-1:] * repeats
                        at += repeats * (length + 1)

    def _is_repeated(self, start: int, length: int, times: int) -> bool:
        """Return True if the `length` tokens at `start`, a header and atoms, recur so many `times`."""
        end = start + length * (times + 1)
        header, kinds = self._tokens[start], self._kinds[start:end]
        # A header that is given by its id is new each time.
        if type(header[1]) is not int or len(kinds) < end - start:
            return False
        if kinds != kinds[:length] * (times + 1):
            return False
        return self._tokens[start:end:length].count(header) > times

    def example(self) -> Any:
        """Return a small parsed value of the same kind."""
        atoms: dict[Any, Any] = dict(zip(self._kinds, self._tokens, strict=True))
        pending: list[tuple[Any, Stored]] = []

        def example_of(kind: Any) -> Any:
            if kind not in atoms:
                atoms[kind] = Stored(self._header_of(kind[0]), [])
                pending.append((kind[1:], atoms[kind]))
            return atoms[kind]

        root = example_of(self.kind)
        while pending:
            kinds, value = pending.pop()
            if kinds and type(kinds[0]) is frozenset:
                items = [*kinds[0]]
                if value.header.name in MAPPINGS:
                    items = [key for key, _ in items] + [item for _, item in items]
                else:
                    items += items[:1] * self._longest  # It must fit no tuple of fixed length.
                kinds = *items, *kinds[1:]
            value.parts += map(example_of, kinds)
        return root


def _merged(container: str, parts: list[Any]) -> tuple[Any, ...]:
    """Return the set of the kinds of a container's items, followed by the kind of its option."""
    option = [parts.pop()] if container in _WITH_OPTION else []
    if container in MAPPINGS:
        half = len(parts) // 2
        keys, values = parts[:half], parts[half:]
        if len(kinds := _distinct(keys)) == 1:  # This saves making a pair for each item.
            return frozenset(product(kinds, _distinct(values))), *option
        return frozenset(zip(keys, values, strict=True)), *option
    return _distinct(parts), *option


def _distinct(kinds: list[Any]) -> frozenset[Any]:
    # Counting an object that is repeated is several times as fast as hashing it.
    is_uniform = kinds and kinds[0] is kinds[-1] and kinds.count(kinds[0]) == len(kinds)
    return frozenset(kinds[:1] if is_uniform else kinds)
