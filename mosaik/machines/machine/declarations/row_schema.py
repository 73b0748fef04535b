"""`RowSchema`: the attributes, classes, fields and enum members that the rows of one version may hold.

Theory of operation
-------------------
The rows always fit the version in force, and so does the code of every member that serves:

* A record lists them. Code that lacks a recorded attribute, class, field or member is refused.
* A command fails if it writes what the record lacks, because another member's code may lack it too. Such a
  field is left out of its row while it has its default. Once every member has it, another record adds it.
* The migration to a version removes what that version retires from all rows.
* Rows call a class what the record calls it. A record that has another name follows a migration that writes
  that name into them. So a class that is added later cannot be mistaken for the renamed one.

So a reader never has to drop a field, and nothing needs to remember the versions that are superseded.

Only code of the same version can record a schema, because later code need not mark what it adds. For a record
without one, which includes those of mosaik 0.9, the marks in the leader's code decide. The first leader with
code of that version records it.
"""

import json
from collections.abc import Iterable, Mapping
from enum import Enum, Flag
from types import MappingProxyType
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

from mosaik.encoding.records import RecordField, fields_of, is_record, private_fields_of
from mosaik.primitives.machine_record import BARRIER_CLASS, CLASS_FORM, ROW_SCHEMA, ZONE_CLASS
from mosaik.state_machine.values.classes import Classes, Header
from mosaik.state_machine.values.kinds import kinds_within, recorded_paths
from mosaik.state_machine.values.shapes import ATOMS, UnsupportedValue


class RowSchema(NamedTuple):
    """The schema of a version in terms of this code's classes.

    `parts` has the fields of each class with the fingerprint of any default that rows leave out, or the
    members of an enum with the text of their values. `names` has what the record calls each class.
    `undeclared_classes` are those that this code lacks. `types` are those of the record.
    """

    version: int
    attributes: frozenset[str]
    parts: Mapping[Any, Mapping[str, str]]
    names: Mapping[Any, str]
    undeclared_classes: tuple[str, ...] = ()
    types: Mapping[str, str] = MappingProxyType({})

    def describe(self) -> dict[str, str]:
        """Return the items for `MachineRecord.types`."""
        items = {ROW_SCHEMA: json.dumps(sorted(self.attributes))}
        for cls, parts in self.parts.items():
            items[ROW_SCHEMA + self.names[cls]] = json.dumps(parts, sort_keys=True)
        return dict(sorted(items.items()))

    def fields(self) -> Iterable[tuple[Any, RecordField]]:
        """Yield the fields that this code has in the classes of the version."""
        for cls in filter(is_record, self.parts):
            yield from ((cls, field) for field in fields_of(cls))

    def private_fields(self) -> Iterable[tuple[Any, RecordField]]:
        """Yield the private attributes of its models. A record has only their defaults."""
        return ((cls, field) for cls in self.parts for field in private_fields_of(cls))

    def renamed_classes(self, later: "RowSchema") -> list[Any]:
        """Return the classes that have another name in a later schema."""
        return [cls for cls, name in self.names.items() if later.names.get(cls, name) != name]

    def former_names(self, classes: Classes) -> dict[Any, tuple[str, str]]:
        """Return the name and the module that the version has for each class to which code gives others."""
        former: dict[Any, tuple[str, str]] = {}
        for cls, qualified in self.names.items():
            module, _, name = qualified.partition(":")
            # The name of a generic model is that of only one of its variants.
            if qualified != name_in_record(classes, cls) and "[" not in name:
                former[cls] = name, module
        return former

    def absent_fields(self) -> Iterable[tuple[Any, RecordField]]:
        """Yield the fields that this code has, and the version does not."""
        return ((cls, it) for cls, it in self.fields() if it.name not in self.parts[cls])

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

    def absent_kinds(self, name: str, of: Any) -> dict[str, set[str]]:
        """Return the kinds of values that this code allows in an attribute and the version does not."""
        absent: dict[str, set[str]] = {}
        moved = {own: recorded for recorded, own in self.moved_paths(name, of)}
        for path, kind in kinds_within(of, name) if name in self.types else ():
            allowed = self.types.get(moved.get(path, path), "Any").split(" | ")
            if kind not in allowed and "Any" not in (kind, *allowed):
                absent.setdefault(path, set()).add(kind)
        return absent

    def moved_paths(self, name: str, of: Any) -> list[tuple[str, str]]:
        """Return the recorded path and this code's of each part of an attribute that has another now."""
        if all(path in self.types for path, _ in kinds_within(of, name)):
            return []
        known = {it: (self.names[it].partition(":")[2], self.parts[it].keys()) for it in self.parts}
        pairs = recorded_paths(of, name, self.types, known)
        return [(recorded, own) for recorded, own in pairs if own not in self.types]

    def former_members(self, cls: Any) -> Iterable[str]:
        """Yield a word of the form for each enum member that this code has renamed. Rows keep the name."""
        for name, value in self.parts.get(cls, {}).items() if issubclass(cls, Enum) else ():
            if name not in cls.__members__:
                yield f"{quote(name)}={quote(value)}"

    def reused_names(self) -> Iterable[tuple[str, str]]:
        """Yield each former name of an enum member that this code gives another value, and its old value."""
        for cls in (each for each in self.parts if issubclass(each, Enum)):
            for word in self.form_of(cls).split():
                name, _, value = map(unquote, word.partition("="))
                if name in cls.__members__ and _value_of(cls[name]) != value:
                    yield f"{cls.__name__}.{name}", value

    def form_of(self, cls: Any) -> str:
        """Return all forms in which a class may have been stored; see `describe_form`."""
        return self.types.get(CLASS_FORM + self.names[cls], "") if cls in self.names else ""

    def absent_members(self, cls: Any) -> list[str]:
        """Name the members that this code has in an enum, and the version does not."""
        known = self.parts[cls].values()
        return [each.name for each in cls if _value_of(each) not in known]

    def find_absent(self, classes: Classes, header: bytes) -> str:
        """Name what values with a header have and the version lacks, or return ""."""
        layout = classes.layout(header)
        cls = layout.shape.cls
        if cls not in self.parts:
            is_listed = cls in classes.declared and name_in_record(classes, cls) != ZONE_CLASS
            return f"the class {cls.__name__}" if is_listed else ""
        absent = [field.name for owner, field in self.absent_fields() if owner is cls]
        names = [*layout.names]
        if issubclass(cls, Enum):
            absent = self.absent_members(cls)
        if issubclass(cls, Flag) and names:  # A combination has a name such as "READ|WRITE".
            members: Any = cls.__members__
            names = [bit.name for each in names[0].split("|") for bit in members.get(each, ())]
        return next((f"{cls.__name__}.{name}" for name in names if name in absent), "")


def name_in_record(classes: Classes, cls: Any) -> str:
    """Return what a record of this code calls a class."""
    name, module = classes.name(cls)
    return f"{module}:{name}"


def marked_parts(cls: Any, added_by: int, retired_by: int) -> dict[str, str]:
    """Return the parts of a class that one version has added, without those that another has retired."""
    if issubclass(cls, Enum):
        since: dict[str, int] = getattr(cls, "__since__", {})
        members = cls.__members__.items()
        return {name: _value_of(it) for name, it in members if since.get(name, 1) <= added_by}
    fields = fields_of(cls) if is_record(cls) else ()
    return {it.name: "" for it in fields if it.since <= added_by and retired_by < it.retired}


def recorded_schema(classes: Classes, version: int, types: Mapping[str, str]) -> RowSchema | None:
    """Return the schema among a record's types, if they have one."""
    if ROW_SCHEMA not in types:
        return None
    parts: dict[Any, dict[str, str]] = {}
    names: dict[Any, str] = {}
    undeclared: list[str] = []
    for path, text in types.items():
        if path.startswith(ROW_SCHEMA) and path not in (ROW_SCHEMA, ROW_SCHEMA + BARRIER_CLASS):
            qualified = path.removeprefix(ROW_SCHEMA)
            module, _, name = qualified.partition(":")
            recorded = json.loads(text)
            try:
                cls = classes.find(Header(name, module, tuple(recorded)))
            except UnsupportedValue:
                undeclared += [name] if qualified != ZONE_CLASS else []
                continue
            # The values of a deleted class would pass for those of a similar one. But a generic model
            # is listed for each of its type arguments too, which no other kind of class is.
            if names.get(cls, qualified).partition("[")[0] != qualified.partition("[")[0]:
                other = names[cls].partition(":")[2]
                undeclared.append(other if name == classes.name(cls)[0] else name)
            names[cls] = qualified
            parts[cls] = recorded
    attributes = frozenset(json.loads(types[ROW_SCHEMA]))
    return RowSchema(version, attributes, parts, names, tuple(undeclared), types)


def _value_of(member: Enum) -> str:
    """Return what identifies a member in a row."""
    return repr(member.value) if type(member.value) in ATOMS else member.name
