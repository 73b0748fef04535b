"""`WrongValues`: finds the values in rows that their annotation does not allow.

It reads cells, so it sees exactly what is stored, however the value got there. A table has few outlines, and
only the first row of each is walked.

Besides what a type checker accepts, a few things pass that work in practice: a similar container, an `int`
for a `Decimal`, the text of a text enum's member, and a field's own default, such as None.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import batched, repeat
from operator import itemgetter
from typing import Any, Final

from msgspec.structs import replace

from mosaik.encoding.size import ATOMS
from mosaik.machines.machine.checks.condensed import Condensed, longest_tuple
from mosaik.machines.machine.checks.difference import Head, HeaderOf
from mosaik.machines.machine.checks.misfits import Inspector, Misfits, Pending
from mosaik.machines.machine.checks.outline import Outliner
from mosaik.machines.machine.checks.stored import Stored, holding, parse, tokens_of
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.rows.collection import Cell, split_key
from mosaik.machines.machine.rows.store import INDEXED, VALUE
from mosaik.machines.schema.model import (
    ANY,
    Alternative,
    ClassKind,
    Constant,
    Container,
    Reference,
    Schema,
)
from mosaik.machines.schema.subtyping import CONTAINERS, MAPPINGS
from mosaik.state_machine.values.classes import Header, decode_header, remember
from mosaik.state_machine.values.stream import unpack

#: A container may stand in for another of its family. Its items are still checked.
_FAMILIES: Final = CONTAINERS["Sequence"], CONTAINERS["Set"], MAPPINGS
#: A kind whose text is longer is not cached. It may be as large as the value.
_MAX_CACHED_KIND: Final = 16 << 10
#: The head with which an attribute's whole value, or its empty container, is checked as a row.
WHOLE: Final[Head] = VALUE, None
#: The rows whose outlines are compared at once.
_BLOCK_ROWS: Final = 256
#: The annotation of a `Counter` names only its keys. It can count in any kind of number.
_COUNTS: Final = "Decimal", "float", "int"


class _Tolerant(Inspector):
    def _allows(self, each: Alternative, value: Any, kind: str, tag: str) -> bool:
        if isinstance(each, Container) and kind:
            if not any(kind in it and CONTAINERS[each.name] <= it for it in _FAMILIES):
                return False
            length = len(value.parts) - (kind == "deque")
            return each.name != "tuple" or length == len(each.arguments)
        # The sum of no decimals is the integer 0.
        return (kind == "int" and each == "Decimal") or super()._allows(each, value, kind, tag)

    def _items(
        self, value: Stored, of: Alternative, path: str, found: Misfits
    ) -> Iterator[Pending]:
        if value.header.name == "Counter" and isinstance(of, Container) and ANY in of.arguments[-1]:
            # A registered class, such as `Fraction`, may be a number too.
            registered = (
                it for it, cls in self.schema.classes.items() if cls.kind is ClassKind.OPAQUE
            )
            of = replace(of, arguments=(of.arguments[0], (*_COUNTS, *map(Reference, registered))))
        return super()._items(value, of, path, found)


class WrongValues:
    """Checks rows against the types in `declared`, which is one of the two schemas in `schema`.

    Attributes:
        types: The type of each attribute that can hold a wrong value. An index has only values of its source.
    """

    def __init__(self, schema: RowSchema, declared: Schema) -> None:
        declared = _with_defaults(schema, declared)
        self.types: Final = {
            name: each.type
            for name, each in declared.attributes.items()
            if each.index is None and each.type != (ANY,)
        }
        self._inspector: Final = _Tolerant(
            declared, schema.history.former_tags, schema.code, converts=True
        )
        self._outliner: Final = Outliner([declared])
        self._longest: Final = longest_tuple(declared)
        #: By an attribute and its empty container, the outlines and kinds of the rows that were found to fit.
        self._fitting: Final[dict[tuple[str, Cell], dict[Hashable, None]]] = {}
        self._headers: Final[dict[bytes, Header]] = {}

    def find(
        self, name: str, head: Head, rows: Iterable[Sequence[Any]], header_of: HeaderOf
    ) -> Iterator[tuple[Any, str]]:
        """Yield each wrong value in some `rows` of an attribute: its row, and a text like "None in Order.id".

        The last two items of a row are its key and its value. The text quotes no stored data.
        """
        if name not in self.types:
            return
        if (fitting := self._fitting.get((name, head[1]))) is None:
            fitting = remember(self._fitting, (name, head[1]), {})
        for row in rows:
            key: Cell = row[-2]
            if type(key) is bytes and head[0] == INDEXED:
                key = split_key(key)[1]
            if (known := (self._outliner.of_cell(key), self._outliner.of_cell(row[-1]))) in fitting:
                continue
            cells = tokens_of(key), tokens_of(row[-1])
            texts = self._inspect(name, head, cells, fitting, self._parsing(header_of))
            if not texts and None not in known and self._outliner.named is not None:
                remember(fitting, known, None)
            for text in texts:
                yield row, text

    def is_known_to_fit(self, name: str, head: Head, key: Cell, value: Cell) -> bool:
        """Return True if `find` has passed a row like this. It is the quickest check of a single row."""
        if (fitting := self._fitting.get((name, head[1]))) is None:
            return name not in self.types
        if type(key) is bytes and head[0] == INDEXED:
            key = split_key(key)[1]
        return (self._outliner.of_cell(key), self._outliner.of_cell(value)) in fitting

    def find_in_many(
        self, name: str, head: Head, rows: Iterable[Sequence[Any]], header_of: HeaderOf
    ) -> Iterator[tuple[Any, str]]:
        """Yield what `find` does. For many rows it is faster, because it tries one of each outline."""
        for block in batched(rows, _BLOCK_ROWS, strict=False) if name in self.types else ():
            keys, values = ([*map(itemgetter(at), block)] for at in (-2, -1))
            if head[0] == INDEXED and bytes in map(type, keys):
                keys = [split_key(key)[1] if type(key) is bytes else key for key in keys]
            of_keys, of_values = map(self._outliner.differences, (keys, values))
            if of_keys is not None and of_values is not None:
                outlines = zip(repeat(None), *of_keys, *of_values, strict=False)
                examples = dict(zip(outlines, block, strict=False)).values()
                if not any(self.find(name, head, examples, header_of)):
                    continue
            yield from self.find(name, head, block, header_of)

    def find_in_value(self, name: str, cell: Cell, header_of: HeaderOf) -> list[str]:
        """Return the wrong values in the head of an attribute: its whole value, or its empty container."""
        return [text for _, text in self.find(name, WHOLE, [(None, cell)], header_of)]

    def _parsing(self, header_of: HeaderOf) -> Callable[[bytes], Header]:
        known = self._headers
        return lambda name: known.get(name) or remember(known, name, decode_header(header_of(name)))

    def _inspect(
        self,
        name: str,
        head: Head,
        cells: tuple[list[Any], list[Any]],
        fitting: dict[Hashable, None],
        header_of: Callable[[bytes], Header],
    ) -> list[str]:
        if (named := self._outliner.named) is not None:
            key, value = (Condensed(each, named, self._longest, header_of) for each in cells)
            if key.kind is not None and value.kind is not None:
                if (known := ("kinds", key.kind, value.kind)) in fitting:
                    return []
                if not self._texts(name, head, key.example(), value.example(), header_of):
                    if len(repr(known)) <= _MAX_CACHED_KIND:
                        remember(fitting, known, None)
                    return []
        # Only the value itself tells how many of its parts are wrong.
        key, value = (parse(each, header_of) for each in cells)
        return self._texts(name, head, key, value, header_of)

    def _texts(
        self, name: str, head: Head, key: Any, value: Any, header_of: Callable[[bytes], Header]
    ) -> list[str]:
        if type(container := head[1]) is bytes:
            value = holding(parse(unpack(container), header_of).header, key, value)
        label = self._inspector.schema.attributes[name].label or name
        found = self._inspector.misfits(value, self.types[name], label).values()
        # The encoder and `SchemaGuard` judge the classes and fields that a schema lacks.
        return [it.text for it in found if not (it.is_promotion or it.is_undeclared)]


def _with_defaults(schema: RowSchema, declared: Schema) -> Schema:
    """Return `declared`, in which each field also allows its default, as in ``name: str = None``.

    Pydantic does not validate a default either, so ``url: HttpUrl = "https://..."`` is common.
    """
    inspector = _Tolerant(declared, {}, declared, converts=True)
    fields = {tag: dict(cls.fields) for tag, cls in declared.classes.items()}
    for each in schema._replace(stored=declared).fields():
        name, default = each.field.stored_name, each.field.default
        if type(default) not in ATOMS or not (field := fields[each.tag].get(name)):
            continue
        if not all(it.is_promotion for it in inspector.misfits(default, field.type, "").values()):
            own = "None" if default is None else Constant(type(default).__name__, repr(default))
            fields[each.tag][name] = replace(field, type=(*field.type, own))
    classes = {tag: replace(cls, fields=fields[tag]) for tag, cls in declared.classes.items()}
    return Schema(declared.attributes, classes)
