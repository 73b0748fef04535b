"""`RowSchema`: the attributes, classes, fields and enum members that the rows of one version may hold.

Theory of operation
-------------------
The rows always fit the version in force, and so does the code of every member that serves:

* A version's record has its schema. Code that lacks a recorded attribute, class, field or member is refused.
  So is another default for a field with `Since`, because rows leave that default out.
* A command fails if it writes what the record lacks, because another member's code may lack it too. Such a
  field is left out of its row while it has its default.
* The migration to a version removes what that version retires from all rows. It also writes into them what
  only the previous record could explain: the new name of a record class, and a new field without `Since`.

So a reader never has to drop a field, and nothing needs to remember the versions that are superseded.

Only code of the same version can record a schema, because later code need not mark what it adds. For a record
without one, which includes those of mosaik 0.9, the marks in the leader's code decide. The first leader with
code of that version records it.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from enum import Enum, Flag
from typing import Any, NamedTuple

from mosaik.machines.values.classes import Classes, Header
from mosaik.machines.values.shapes import ATOMS, UnsupportedValue
from mosaik.primitives.encoding.records import RecordField, fields_of, is_record
from mosaik.primitives.machine_record import ROW_SCHEMA


class RowSchema(NamedTuple):
    """The schema of a version in terms of this code's classes.

    `parts` has the fields of each class with the fingerprint of any default that rows leave out, or the
    members of an enum with the text of their values. `undeclared_classes` are those that this code lacks.
    """

    version: int
    attributes: frozenset[str]
    parts: Mapping[Any, Mapping[str, str]]
    undeclared_classes: tuple[str, ...] = ()

    def describe(self, classes: Classes) -> dict[str, str]:
        """Return the items for `MachineRecord.types`."""
        items = {ROW_SCHEMA: json.dumps(sorted(self.attributes))}
        for cls, parts in self.parts.items():
            name, module = classes.name(cls)
            items[f"{ROW_SCHEMA}{module}:{name}"] = json.dumps(parts, sort_keys=True)
        return dict(sorted(items.items()))

    def absent_fields(self) -> Iterable[tuple[Any, RecordField]]:
        """Yield the fields that this code has, and the version does not."""
        for cls in filter(is_record, self.parts):
            yield from ((cls, it) for it in fields_of(cls) if it.name not in self.parts[cls])

    def undeclared_fields(self) -> Iterable[str]:
        """Name the fields that the version has, and this code does not."""
        for cls in filter(is_record, self.parts):
            names = self.parts[cls].keys() - {each.name for each in fields_of(cls)}
            yield from (f"{cls.__name__}.{name}" for name in sorted(names))

    def changed_members(self) -> Iterable[str]:
        """Quote the enum members that this code lacks or gives another value. A new name is no change."""
        for cls in (each for each in self.parts if issubclass(each, Enum)):
            values = {name: _value_of(it) for name, it in cls.__members__.items()}
            for name, value in self.parts[cls].items():
                if values.get(name, value) != value or value not in values.values():
                    yield f"{cls.__name__}.{name}" + ("" if value == name else f" = {value}")

    def changed_defaults(self, fingerprint: Callable[[RecordField], str]) -> Iterable[str]:
        """Name the fields whose default rows leave out, and which have another one in this code."""
        for cls in filter(is_record, self.parts):
            for field in fields_of(cls):
                if (recorded := self.parts[cls].get(field.name)) and recorded != fingerprint(field):
                    yield f"{cls.__name__}.{field.name}"

    def find_absent(self, classes: Classes, header: bytes) -> str:
        """Name what values with a header have and the version lacks, or return ""."""
        layout = classes.layout(header)
        cls = layout.shape.cls
        if cls not in self.parts:
            return f"the class {cls.__name__}" if cls in classes.declared else ""
        known = self.parts[cls]
        absent = {field.name for owner, field in self.absent_fields() if owner is cls}
        if issubclass(cls, Enum) and not issubclass(cls, Flag):
            absent = {it.name for it in cls if _value_of(it) not in known.values()}
        return next((f"{cls.__name__}.{name}" for name in layout.names if name in absent), "")


def marked_parts(
    cls: Any, added_by: int, retired_by: int, fingerprint: Callable[[RecordField], str]
) -> dict[str, str]:
    """Return the parts of a class that one version has added, without those that another has retired."""
    if issubclass(cls, Enum):
        since: dict[str, int] = getattr(cls, "__since__", {})
        members = cls.__members__.items()
        return {name: _value_of(it) for name, it in members if since.get(name, 1) <= added_by}
    fields = fields_of(cls) if is_record(cls) else ()
    return {
        it.name: fingerprint(it) if it.since > 1 else ""
        for it in fields
        if it.since <= added_by and retired_by < it.retired
    }


def recorded_schema(classes: Classes, version: int, types: Mapping[str, str]) -> RowSchema | None:
    """Return the schema among a record's types, if they have one."""
    if ROW_SCHEMA not in types:
        return None
    parts: dict[Any, dict[str, str]] = {}
    names: dict[Any, str] = {}
    undeclared: list[str] = []
    for path, text in types.items():
        if path.startswith(ROW_SCHEMA) and path != ROW_SCHEMA:
            module, _, name = path.removeprefix(ROW_SCHEMA).partition(":")
            recorded = json.loads(text)
            try:
                cls = classes.find(Header(name, module, tuple(recorded)))
            except UnsupportedValue:
                undeclared.append(name)
                continue
            if cls in names:  # The values of a deleted class would pass for those of a similar one.
                undeclared.append(names[cls] if name == classes.name(cls)[0] else name)
            names[cls] = name
            parts[cls] = recorded
    return RowSchema(version, frozenset(json.loads(types[ROW_SCHEMA])), parts, tuple(undeclared))


def _value_of(member: Enum) -> str:
    """Return what identifies a member in a row."""
    return repr(member.value) if type(member.value) in ATOMS else member.name
