"""Compare the state that a `Machine` declares with a record. `RowsCode.compare` adds the commands."""

import reprlib
from collections.abc import Iterator
from enum import Enum
from typing import Any

from mosaik.encoding.records import RecordField
from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.evaluation.recorded_defaults import encode_value, read_defaults
from mosaik.machines.machine.evaluation.transaction import UNSAVABLE
from mosaik.machines.machine.indexes.recorded import changed_indexes
from mosaik.primitives.machine_record import (
    ENUM_NUMBER,
    ROW_SCHEMA,
    ZONE_CLASS,
    MachineRecord,
)
from mosaik.schema.change import SchemaChange, Verdict, addition, needs_mark
from mosaik.state_machine.values.forms import find_obstacle


class StateComparison:
    """The differences of this code from one record. ``own`` is its structure in its newest version."""

    def __init__(
        self, machine: str, state: DeclaredState, own: MachineRecord, record: MachineRecord
    ) -> None:
        self._machine = machine
        self._state = state
        self._record = record
        self._types = dict(own.types)
        self._ours = state.schema_of(own)
        self._theirs = state.schema_of(record)
        self._defaults = read_defaults(state, record)
        self._classes = state.classes_for(None, drops=1)
        #: The version that a mark would name.
        self._next = record.version + 1
        self._indexes = changed_indexes(state.attributes, record)

    def changes(self) -> Iterator[SchemaChange]:
        """Yield all differences."""
        yield from self._losses()
        yield from self._indexes.values()
        yield from self._changed_types()
        yield from self._changed_forms()
        yield from self._additions()
        yield from self._varying_private_defaults()
        yield from self._retirements()
        yield from self._unrecorded_field_defaults()
        yield from self._edited_defaults()

    def _losses(self) -> Iterator[SchemaChange]:
        """Yield what the rows may hold and this code lacks."""
        theirs = self._theirs
        attributes = sorted(theirs.attributes - self._state.attributes.keys())
        removed = [f"attribute {self._machine}.{name}" for name in attributes]
        for name in (*removed, *(f"field {each}" for each in theirs.undeclared_fields())):
            yield needs_mark(
                f"{name} was removed or renamed, but the stored state has it",
                f"To remove it, keep it for one release as Annotated[TYPE, Retired({self._next})] with "
                f"a default, and declare the machine with version={self._next}. To rename it, also copy "
                "its values in migrate(). If this is older code, deploy the newer code again",
            )
        for name in theirs.undeclared_classes:
            yield needs_mark(
                f"the class {name} was removed or renamed, but the state of version {theirs.version} "
                "may hold it",
                f"Declare it again, or give the renamed class __tag__ = {name!r}",
            )
        for member in theirs.changed_members():
            yield needs_mark(
                f"member {member} was removed or changed, but the stored state may hold it",
                "Restore it",
            )
        for member, value in theirs.reused_names():
            yield needs_mark(
                f"member {member} has a name under which the stored state may hold {value}",
                "Give it another name",
            )

    def _moved_types(self) -> dict[str, str]:
        """Return this code's kinds by the recorded paths of the parts that have another path now."""
        kinds: dict[str, set[str]] = {}
        for name, attribute in self._state.attributes.items():
            for recorded, own in self._theirs.moved_paths(name, attribute.of):
                if own in self._types:
                    kinds.setdefault(recorded, set()).update(self._types[own].split(" | "))
        return {path: " | ".join(sorted(each)) for path, each in kinds.items()}

    def _changed_types(self) -> Iterator[SchemaChange]:
        types = self._moved_types() | self._types
        for path, before in self._record.types:
            after = types.get(path, before)
            if after == before or path.startswith((ROW_SCHEMA, "%")):
                continue
            if path.partition("[")[0] in self._indexes:
                continue
            old, new = set(before.split(" | ")), set(after.split(" | "))
            change = f"was changed from {before} to {after}".replace("NoneType", "None")
            if path.startswith(ENUM_NUMBER):
                yield needs_mark(
                    f"the value of {path[1:]} {change}, so stored values would become other members",
                    "Restore it, and add new members at the end",
                )
            elif "Any" in old | new:
                yield SchemaChange(Verdict.FREE, f"the type of {self._machine}.{path} {change}")
            elif old <= new:
                added = " | ".join(sorted(new - old)).replace("NoneType", "None")
                yield addition(f"{added} in the type of {self._machine}.{path}")
            elif new < old:
                yield needs_mark(
                    f"the type of {self._machine}.{path} {change}, but a stored type cannot become "
                    "narrower, even after a migration",
                    "Restore the type. Or add an attribute or field with the new type, and retire this one",
                )
            else:
                yield needs_mark(
                    f"the type of {self._machine}.{path} {change}, but the stored values keep their type",
                    "Restore the type, or declare a union of both, which must then stay. To convert the "
                    f"values, do that in migrate(), and declare the machine with version={self._next}",
                )

    def _changed_forms(self) -> Iterator[SchemaChange]:
        for cls in self._theirs.parts:
            if obstacle := find_obstacle(self._theirs.form_of(cls), cls):
                text, _, advice = obstacle.partition(". ")
                yield needs_mark(text, advice)

    def _additions(self) -> Iterator[SchemaChange]:
        ours, theirs = self._ours, self._theirs
        for name in sorted(ours.attributes - theirs.attributes):
            noun = "index" if name in self._state.indexes else "attribute"
            yield addition(f"{noun} {self._machine}.{name}")
        for cls, field in theirs.absent_fields():
            if field.name in ours.parts.get(cls, ()):
                yield self._added_field(cls, field)
        for cls, name in ours.names.items():
            if cls not in theirs.parts and name != ZONE_CLASS:
                yield addition(f"class {cls.__name__}")
            elif issubclass(cls, Enum):
                members = theirs.absent_members(cls)
                yield from (addition(f"member {cls.__name__}.{each}") for each in members)
        for cls in theirs.renamed_classes(ours):
            old = theirs.names[cls].partition(":")[2]
            warning = (
                "Clients with the old code read it as Unknown. To avoid that, set "
                f"__tag__ = {old!r}, unless the class is also in an argument"
            )
            yield SchemaChange(Verdict.FREE, f"class {old} was renamed to {cls.__name__}", warning)

    def _added_field(self, cls: Any, field: RecordField) -> SchemaChange:
        name = f"field {cls.__name__}.{field.name}"
        if self._state.field_fingerprint(cls, field, self._record.version):
            return addition(name)
        flaw = "cannot be saved" if _has_fixed_default(field) else "varies"
        reason = f"its default {flaw}" if field.has_default else "it has no default"
        return needs_mark(
            f"{name} was added, but the stored values of {cls.__name__} lack it, and {reason}",
            f"Give it a constant default, as in `{field.name}: TYPE | None = None`. To give each "
            f"stored value its own, set it in migrate(), and declare the machine with "
            f"version={self._next}. Afterwards the default is free to change, but not the type",
        )

    def _varying_private_defaults(self) -> Iterator[SchemaChange]:
        theirs = self._theirs
        for cls, field in theirs.private_fields():
            is_stored = field.name in (*theirs.form_of(cls).split(), *theirs.parts[cls])
            if is_stored or (cls, field.name) in self._defaults.fields:
                continue
            if not _has_fixed_default(field):
                yield needs_mark(
                    f"private attribute {cls.__name__}.{field.name} was added, but the stored values "
                    f"of {cls.__name__} lack it, and its default varies",
                    "Give it a constant default, such as None. Afterwards the default is free to change",
                )

    def _retirements(self) -> Iterator[SchemaChange]:
        ours, theirs = self._ours, self._theirs
        declared = theirs.attributes.intersection(self._state.attributes)
        names = [f"attribute {self._machine}.{it}" for it in sorted(declared - ours.attributes)]
        names += [
            f"field {cls.__name__}.{field.name}"
            for cls, field in theirs.fields()
            if field.name in theirs.parts[cls] and field.retired <= ours.version
        ]
        for name in names:
            if ours.version > theirs.version:
                yield SchemaChange(Verdict.FREE, f"{name} is retired", "Its values will be deleted")
            else:
                yield needs_mark(
                    f"{name} is retired, but version {theirs.version} is in force and has it",
                    f"Mark it with Retired({self._next}), and declare the machine with "
                    f"version={self._next}",
                )

    def _unrecorded_field_defaults(self) -> Iterator[SchemaChange]:
        advice = "It is too large for the log to record. Restore it"
        for cls, field in self._theirs.fields():
            recorded = self._theirs.parts[cls].get(field.name)
            if not recorded or (cls, field.name) in self._defaults.fields:
                continue
            if recorded != self._state.field_fingerprint(cls, field, self._record.version):
                yield needs_mark(f"the default of {cls.__name__}.{field.name} was changed", advice)

    def _edited_defaults(self) -> Iterator[SchemaChange]:
        for name, recorded in self._defaults.attributes.items():
            own = self._state.attributes[name].default
            yield from self._edit(f"{self._machine}.{name}", recorded, own, "groups")
        for name in sorted(self._defaults.lost):
            yield SchemaChange(Verdict.FREE, f"default of {self._machine}.{name} (new groups only)")
        for cls, field in self._theirs.fields():
            key = cls, field.name
            if key in self._defaults.fields and _has_fixed_default(field):
                recorded, own = self._defaults.fields[key], field.fixed_default()
                yield from self._edit(f"{cls.__name__}.{field.name}", recorded, own, "values")

    def _edit(self, name: str, recorded: Any, own: Any, scope: str) -> Iterator[SchemaChange]:
        classes = self._classes
        try:
            is_edited = encode_value(classes, recorded) != encode_value(classes, own)
        except UNSAVABLE:
            is_edited = True
        if is_edited:
            edit = f"{reprlib.repr(recorded)} -> {reprlib.repr(own)}"
            yield SchemaChange(Verdict.FREE, f"default of {name}: {edit} (new {scope} only)")


def _has_fixed_default(field: RecordField) -> bool:
    try:
        field.fixed_default()
    except TypeError:
        return False
    return True
