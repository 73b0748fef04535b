"""Convert a machine's values to their exported form, which is the JSON that ``mosaik execute`` reads.

A `Type` is a union: a tuple of the alternatives that the log records for a value. The output of `text`
is for people instead: it names every class, and shows an enum's member by its name.
"""

import json
from collections.abc import Iterable
from itertools import repeat
from typing import Any, Final

import msgspec

from mosaik.encoding.tabular import COLLECTIONS, JSON_SCALARS, json_scalar
from mosaik.encoding.wire_type import TAG_FIELD
from mosaik.machines.machine.inspection.values import EnumMember, Record
from mosaik.machines.schema.model import (
    ANY,
    ClassKind,
    Container,
    Reference,
    Schema,
    Type,
    bound_type,
)
from mosaik.machines.schema.subtyping import CONTAINERS, MAPPINGS
from mosaik.primitives.ids import Digest


def json_text(value: Any) -> str:
    """Return the JSON text of a value that `Plain.json` has converted to JSON types."""
    try:
        return msgspec.json.encode(value).decode()
    except UnicodeEncodeError:  # A lone surrogate has no UTF-8 form, but JSON can escape it.
        return json.dumps(value, separators=(",", ":"))


class Plain:
    """Converts decoded values to plain Python and JSON types, using the types in one recorded schema.

    An empty `Type` means that the log does not record the value's type.
    """

    def __init__(self, schema: Schema) -> None:
        self.schema: Final = schema
        classes = schema.classes.items()
        self._opaque = {schema.label(tag) for tag, cls in classes if cls.kind is ClassKind.OPAQUE}
        #: The fields that some record was stored without, and whose default the log lacks.
        self.lacking: Final[set[str]] = set()
        self._fields: dict[Reference, dict[str, Type]] = {}

    def records(self, of: Type) -> list[Reference]:
        """Return the members of the union type ``of`` that are classes with fields, including typed dicts."""
        kinds = (ClassKind.RECORD, ClassKind.TYPED_DICT)
        references = (each for each in of if isinstance(each, Reference))
        return [each for each in references if self.schema.classes[each.name].kind in kinds]

    def field_types(self, record: Reference) -> dict[str, Type]:
        """Return the type of each field by its name in the code. Excluded fields are left out."""
        if record not in self._fields:
            fields = self.schema.classes[record.name].fields.items()
            self._fields[record] = {
                field.label or name: bound_type(field.type, record.arguments)
                for name, field in fields
                if not field.is_excluded
            }
        return self._fields[record]

    def fields(self, value: Any, record: Reference) -> dict[str, Any] | None:
        """Return a value's fields by name, or None if the value is not an instance of the class ``record``.

        Stored fields that the class no longer declares are left out, unless the class allows extra fields.
        """
        cls = self.schema.classes[record.name]
        if cls.kind is ClassKind.TYPED_DICT:
            fits = value.__class__ is dict and all(type(key) is str for key in value)
            return value if fits else None
        name = cls.label or record.name.rpartition(":")[2]
        if value.__class__ is not Record or value.type_name.partition("[")[0] != name:
            return None
        declared = self.field_types(record)
        fields: dict[str, Any] = value.fields
        if fields.keys() == declared.keys():
            return fields
        self.lacking.update(f"{name}.{field}" for field in declared.keys() - fields.keys())
        return {field: it for field, it in fields.items() if cls.has_extra or field in declared}

    def scalar(self, value: Any) -> Any:
        """Unwrap an enum member, a digest or a similar wrapper to its plain scalar value.

        Any other value is returned unchanged.
        """
        if value.__class__ in JSON_SCALARS:
            return value
        if isinstance(value, EnumMember):
            return value.name if value.value is None else value.value
        if isinstance(value, Record) and value.type_name in self._opaque:
            return value.fields.get("value", value)
        if isinstance(value, Digest):
            return value.hex()
        if isinstance(value, str):  # a masked secret
            return str(value)
        if isinstance(value, int):
            return int(value)
        return None if value is msgspec.UNSET else value

    def json(self, value: Any, of: Type) -> Any:
        """Return a value as JSON types. Raise `RecursionError` if it contains itself."""
        value = self.scalar(value)
        cls: Any = value.__class__
        if cls is Record or issubclass(cls, dict):
            return self._object(value, of)
        if not issubclass(cls, COLLECTIONS):
            return json_scalar(value)
        types: Iterable[Type] = repeat(item_type(of))
        for each in _containers(of, mappings=False):
            if each.name == "tuple" and len(each.arguments) == len(value):
                types = each.arguments
        items = [*map(self.json, value, types, strict=False)]
        return sorted(items, key=json_text) if issubclass(cls, set | frozenset) else items

    def _object(self, value: Any, of: Type) -> Any:
        records = self.records(of)
        for record in records:
            if (fields := self.fields(value, record)) is None:
                continue
            types = self.field_types(record)
            named = {name: self.json(each, types.get(name, ())) for name, each in fields.items()}
            if value.__class__ is Record and (len(records) > 1 or ANY in of):
                return {TAG_FIELD: record.name.rpartition(":")[2], **named}
            is_tuple = self.schema.classes[record.name].scalar == "tuple"
            return [*named.values()] if is_tuple else named
        if value.__class__ is Record:
            return {TAG_FIELD: value.type_name, **self._object(value.fields, ())}
        keys, values = entry_types(of)
        pairs = [[self.json(key, keys), self.json(each, values)] for key, each in value.items()]
        named = {key if type(key) is str else json_text(key): each for key, each in pairs}
        return named if len(named) == len(pairs) else pairs  # It has keys such as 1 and "1".


def item_type(of: Type) -> Type:
    """Return the type of the items of a sequence or a set."""
    containers = _containers(of, mappings=False)
    return tuple({it: None for each in containers for part in each.arguments for it in part})


def entry_types(of: Type) -> tuple[Type, Type]:
    """Return the types of the keys and of the values of a mapping."""
    containers = _containers(of, mappings=True)
    keys = tuple(it for each in containers for it in each.arguments[0])
    return keys, tuple(it for each in containers for it in each.arguments[1])


def _containers(of: Type, *, mappings: bool) -> list[Container]:
    containers = (each for each in of if isinstance(each, Container))
    return [each for each in containers if (CONTAINERS[each.name] <= MAPPINGS) == mappings]
