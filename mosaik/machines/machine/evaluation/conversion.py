"""`Converter`: converts stored values to a changed type, such as `str` to `StrEnum` or dict to `Table`.

Theory of operation
-------------------
A value is converted only if the target type does not allow it, and only into an equal value. A release that
changes such a type needs conversion in both directions:

1. Until its schema is recorded, the rows keep the earlier types. Its code converts what it reads, and
   converts back what it writes. So all members work on the same rows, and can roll back.
2. The `Transition` to its schema converts all rows.

Results and events are never rewritten, so their reader converts them to its own types.

A value that cannot be converted stays as it is, and `Difference` reports it.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from itertools import chain
from operator import is_
from typing import Any, Final, get_args

from mosaik.encoding.annotations import bare_type
from mosaik.encoding.stored_names import stored_names
from mosaik.machines.machine.declarations.defaults import Defaults
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.rows.collection import Cell, identity_of, join_key, split_key
from mosaik.machines.machine.rows.store import DEFINE, INDEXED, MOVE, PUT, VALUE, Change
from mosaik.machines.machine.views.access import Access
from mosaik.machines.machine.views.converted import ConvertedElements
from mosaik.machines.schema.conversions import (
    converted_attributes,
    is_dict,
    is_table,
    is_text,
    is_text_enum,
    new_tables,
)
from mosaik.machines.schema.model import (
    ANY,
    DICT_KINDS,
    Alternative,
    ClassKind,
    Constant,
    Container,
    EnumValue,
    Options,
    Reference,
    Schema,
    Type,
    bound_type,
    tag_of,
)
from mosaik.machines.schema.subtyping import CONTAINERS, MAPPINGS
from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.keys import has_sort_keys
from mosaik.state_machine.values.shapes import Names, shape_of
from mosaik.state_machine.values.table import Table
from mosaik.state_machine.values.unknown import Unknown

_ANYTHING: Final[Type] = (ANY,)


class Converter:
    """Converts values to the types of `schema`, such as a `str` to a `StrEnum` member or a dict to a `Table`.

    `tags` has the name that each class of this code has in the schema.

    Attributes:
        text_enums: The names of the text enums that only other code has. Their members are `Unknown`.
    """

    def __init__(self, schema: Schema, tags: Mapping[Any, str]) -> None:
        self.text_enums: Final[set[str]] = set()
        self._schema = schema
        self._tags = tags
        self._classes = {tag: cls for cls, tag in tags.items()}

    # -- cells --------------------------------------------------------------------------------------

    def attribute(self, name: str, value: Any) -> Any:
        """Convert the whole value of an attribute."""
        return self.value(value, self._schema.attributes[name].type)

    def head(self, name: str, cell: Cell, access: Access) -> Cell:
        """Convert the encoded value of an attribute that is stored in one piece, not as a row per element."""
        return self._cell(name, cell, self._schema.attributes[name].type, access)

    def row_value(self, name: str, cell: Cell, access: Access) -> Cell:
        """Convert the encoded value of one element of the container `name` to its type in the schema."""
        return self._cell(name, cell, self._argument(name, -1), access)

    def row_key(self, name: str, cell: Cell, access: Access, *, is_indexed: bool) -> Cell:
        """Convert the encoded key of one element of the container attribute `name` to its type in the schema.

        The converted key equals the old one, so the element keeps its position and is found as before.
        `is_indexed` is True for a dict, whose keys are stored together with a second form for lookups.
        """
        if not is_indexed:
            return self._cell(name, cell, self._argument(name, 0), access)
        exact = split_key(cell)[1] if type(cell) is bytes else cell
        converted = self._cell(name, exact, self._argument(name, 0), access)
        if converted is exact:
            return cell
        return converted if type(converted) is str else join_key((identity_of(cell), converted))

    def change(self, change: Change, kind: int, access: Access) -> Change:
        """Convert the key and the value that one change to the state writes.

        `kind` tells how the changed attribute is stored: as `VALUE`, `SORTED` or `INDEXED`.
        """
        operation, name, *rest = change
        if operation == DEFINE and kind == VALUE:
            return DEFINE, name, VALUE, self.head(name, rest[1], access)
        if operation != PUT:
            return change
        key = self.row_key(name, rest[1], access, is_indexed=kind == INDEXED)
        return PUT, name, rest[0], key, self.row_value(name, rest[2], access)

    def _argument(self, name: str, at: int) -> Type:
        """Return the type of an attribute's keys if `at` is 0, or of its values if it is -1."""
        return _merged(_containers(self._schema.attributes[name].type, None), at)

    def _cell(self, name: str, cell: Cell, of: Type, access: Access) -> Cell:
        """Convert an encoded value to the type `of`. Return the same object if nothing needs conversion."""
        walk = _Walk(self._schema, self._tags, self._classes, self.text_enums)
        converted = walk.convert(access.decode(cell, name, shared=False), of)
        return access.encode(converted, name) if walk.has_converted else cell

    def value(self, value: Any, of: Type) -> Any:
        """Convert a value to the type `of`. The value may be modified in place."""
        return _Walk(self._schema, self._tags, self._classes, self.text_enums).convert(value, of)


class PendingConversion:
    """Converts between the stored types and this code's types, while an upgrade to this code is unfinished.

    Attributes:
        names: The attributes whose values need conversion.
        tables: The attributes that this code declares as a `Table`, and that are still stored as a dict.
        unsorted: The labels of those `tables` that are stored as a plain dict with a row per key.
        to_code: Converts what the code reads.
    """

    def __init__(self, state: DeclaredState, schema: RowSchema) -> None:
        self.names: Final = converted_attributes(schema.stored, schema.code)
        self.tables: Final = new_tables(schema.stored, schema.code)
        self.unsorted: Final = {
            state.attributes[name].label
            for name in self.tables
            if schema.stored.attributes[name].options == Options("dict")
            if all(map(has_sort_keys, get_args(bare_type(state.attributes[name].of))[:1]))
        }
        self.to_code: Final = Converter(schema.code, schema.tags)
        self._to_stored = Converter(schema.stored, schema.tags)

    def with_converted(self, defaults: Defaults) -> Defaults:
        """Return the log's `defaults`, with those of attributes converted to this code's types."""
        attributes = {
            name: self.to_code.attribute(name, copy_value(each)) if name in self.names else each
            for name, each in defaults.attributes.items()
        }
        return defaults._replace(attributes=attributes)

    def connect(self, elements: ConvertedElements, name: str) -> None:
        """Make an attribute's `Elements` convert each key and value to this code's types when read."""
        access, is_indexed = elements.access, elements.rows.is_indexed
        elements.convert_key = partial(
            self.to_code.row_key, name, access=access, is_indexed=is_indexed
        )
        elements.convert_value = partial(self.to_code.row_value, name, access=access)

    def as_stored(self, changes: list[Change], access: Access) -> Iterator[Change]:
        """Yield a command's row changes, converted from this code's types back to the stored types.

        A change stays as it is if converting it back and forth would give another value.
        """
        heads = access.rows.heads
        kinds = {name: heads[name][0] for name in self.names & heads.keys()}
        for change in changes:
            operation, name, *rest = change
            if operation == MOVE:
                kinds |= {new: heads[old][0] for new, old in name.items()}
            elif operation == DEFINE:
                kinds[name] = rest[0]
            if operation not in (DEFINE, PUT) or name not in self.names:
                yield change
                continue
            stored = self._to_stored.change(change, kinds[name], access)
            read, meant = (self.to_code.change(it, kinds[name], access) for it in (stored, change))
            yield stored if read == meant else change


class _Walk:
    """The recursive conversion of one value to a type. The value may contain shared objects and cycles."""

    def __init__(
        self,
        schema: Schema,
        tags: Mapping[Any, str],
        classes: Mapping[str, Any],
        text_enums: set[str],
    ) -> None:
        self._text_enums = text_enums
        self._schema = schema
        self._tags = tags
        self._classes = classes
        #: Maps the `id` of each visited object to that object and its converted value.
        self._seen: dict[int, tuple[Any, Any]] = {}
        self.has_converted = False

    def convert(self, value: Any, of: Type) -> Any:
        if isinstance(value, str):
            converted = value if ANY in of else self._text(value, of)
        elif type(value) is Unknown and value.type_name in self._text_enums:
            (text,) = value.value.values()
            converted = text if _allows_text(of, text) else value
        elif (shape := shape_of(value.__class__)) is None or shape.is_scalar:
            return value
        elif id(value) in self._seen:
            return self._seen[id(value)][1]
        else:
            self._seen[id(value)] = value, value
            names, parts = shape.split(value)
            new = [*map(self.convert, parts, self._types_of(value, names, parts, of), strict=False)]
            converted = value
            if not all(map(is_, new, parts, strict=False)):
                if shape.is_mutable:
                    shape.refill(value, names, new)
                else:
                    converted = shape.build(None, names, new)
            converted = self._mapping(converted, of)
            self._seen[id(value)] = value, converted
        self.has_converted |= converted is not value
        return converted

    def _text(self, text: str, of: Type) -> Any:
        if isinstance(text, Enum):
            is_allowed = self._tags.get(type(text)) in {*map(tag_of, of)}
            return text if is_allowed or not any(map(is_text, of)) else str.__str__(text)
        if _allows_text(of, text):
            return text
        for each in of:
            if is_text_enum(self._schema, each) and EnumValue(tag := tag_of(each)) not in of:
                for member in self._classes.get(tag, Enum).__members__.values():
                    if member.value == text:
                        return member
        return text

    def _mapping(self, value: Any, of: Type) -> Any:
        kind = value.__class__.__name__
        if kind not in MAPPINGS or ANY in of or _containers(of, kind) or self._typed_dicts(of):
            return value
        if kind in DICT_KINDS and any(map(is_table, of)):
            with suppress(TypeError):  # A table has no sort key for some keys.
                if len(table := Table(value)) == len(value):
                    return table
        return dict(value.items()) if kind == "Table" and any(map(is_dict, of)) else value

    def _typed_dicts(self, of: Type) -> list[Reference]:
        references = (each for each in of if isinstance(each, Reference))
        classes = self._schema.classes
        return [it for it in references if classes[it.name].kind is ClassKind.TYPED_DICT]

    def _types_of(self, value: Any, names: Names, parts: Sequence[Any], of: Type) -> list[Type]:
        """Return the expected type of each of a value's `parts`: its fields, items, or keys and values.

        If `of` is a union, a part may have any type that one of the union's members allows at that place.
        """
        if (tag := self._tags.get(value.__class__, "")) in self._schema.classes and names:
            own = [it for it in of if isinstance(it, Reference) and it.name == tag]
            stored = stored_names(value.__class__)
            return [self._field(own or [Reference(tag)], stored.get(it, it)) for it in names]
        kind = value.__class__.__name__
        if kind not in MAPPINGS:
            found = _containers(of, kind, len(parts))
            return [_merged(found, at) for at in range(len(parts))]
        count = len(parts) // 2
        found = _containers(of, kind) or _containers(of, "dict" if kind == "Table" else "Table")
        if not found and (dicts := self._typed_dicts(of)):
            values = [self._field(dicts, key) for key in parts[:count]]
            return [*[_ANYTHING] * count, *values, _ANYTHING]
        return [*[_merged(found, 0)] * count, *[_merged(found, -1)] * count, _ANYTHING]

    def _field(self, records: list[Reference], name: str) -> Type:
        fields = ((self._schema.classes[it.name].fields.get(name), it) for it in records)
        return _union(bound_type(field.type, it.arguments) for field, it in fields if field)


def _allows_text(of: Type, text: str) -> bool:
    return "str" in of or Constant("str", repr(text)) in of


def _containers(of: Type, kind: str | None, length: int | None = None) -> list[Container]:
    """Return the container types in the union `of` that accept a value of the class named `kind`.

    If `kind` is None, any kind is accepted. A tuple type of fixed size must also have this `length`.
    """
    found = [Container("", (_ANYTHING,))] if ANY in of else []
    for each in of:
        if not isinstance(each, Container) or kind not in (None, *CONTAINERS[each.name]):
            continue
        if each.name != "tuple" or len(each.arguments) == length:
            found.append(each)
    return found


def _merged(containers: list[Container], at: int) -> Type:
    return _union(it.arguments[min(at, len(it.arguments) - 1)] for it in containers)


def _union(types: Iterable[Type]) -> Type:
    alternatives: tuple[Alternative, ...] = tuple(chain.from_iterable(types))
    return alternatives or _ANYTHING
