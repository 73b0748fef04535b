"""Decode values without the application's classes. A `Record` or an `EnumMember` stands in for each."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta, timezone
from enum import Enum
from functools import partial
from typing import Any, Final

from mosaik.encoding.masking import MASK, Masked
from mosaik.encoding.text_classes import SECRET
from mosaik.machines.schema.model import Class, ClassKind, Field, Member, Schema
from mosaik.machines.schema.spec import contents_of
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.state_machine.values.classes import Classes, Header, Layout, class_tag
from mosaik.state_machine.values.shapes import FIELDS_SET, STANDARD, TEXT, Names, Shape
from mosaik.state_machine.values.stream import Reader, unpack

#: These containers sort their keys, which a stand-in does not support.
_UNSORTED: Final = {"Table": "dict", "StableSet": "set", "StableFrozenSet": "frozenset"}


@dataclass(frozen=True)
class Record:
    """An instance of one of the application's classes.

    Attributes:
        type_name: The name of the class.
        fields: The values by field name. A field that was added after the value was stored has the
            default that the log records. A class from `register_type` has the one field "value".
            Private attributes and excluded fields are left out.
    """

    type_name: str
    fields: dict[str, Any]

    def __hash__(self) -> int:
        return hash(frozenset(self.fields.items()))  # The fields of a key are immutable.


@dataclass(frozen=True)
class EnumMember:
    """A member of one of the application's enums.

    Attributes:
        type_name: The name of the enum.
        name: The member's name. Combined flags have a name such as "READ|WRITE".
        value: The member's value if it is a number, text or bytes, and otherwise None.
    """

    type_name: str
    name: str
    value: Any


class NoValue(Enum):
    """A placeholder for a row's value, if there is no value to show.

    Attributes:
        ABSENT: The row does not exist.
        DEFAULT: The attribute has its declared default, and the log lacks that value.
    """

    ABSENT = "absent"
    DEFAULT = "default"


class _FrozenDict(dict[Any, Any]):
    """Takes the place of a `frozendict`, which the reader's Python may lack."""

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(frozenset(self.items()))


class _StandIn(Shape):
    """Decodes the values of one application class as `Record` or `EnumMember`, without the class itself.

    `cls` is the name of the class, and `recorded` is its description in the log. `lacking` returns the
    defaults of the fields that the stored values lack. `retired` names the fields that the values may still
    hold although the class no longer has them. Those fields are left out.
    """

    def __init__(
        self, name: str, recorded: Class, lacking: Callable[[], dict[str, Any]], retired: Names
    ) -> None:
        super().__init__(name)
        self._lacking = lacking
        self._retired = retired
        self._recorded = recorded
        self._labels = {name: it.label for name, it in recorded.fields.items() if it.label}

    def new(self) -> Any:
        return Record(self.cls, {})

    def build(self, empty: Any, names: Names, parts: Sequence[Any]) -> Any:
        if names == (TEXT,):
            return parts[0]
        if names == (SECRET,) or self._recorded.is_secret:
            return Masked(MASK)
        if self.cls == "frozendict" and not names and len(parts) % 2 == 0:
            return _FrozenDict(STANDARD["dict"].build({}, names, parts))
        if len(names) == 1 and self._is_member(names[0]):
            members = self._recorded.members
            labels = (members.get(it, Member()).label or it for it in names[0].split("|"))
            return EnumMember(self.cls, "|".join(labels), parts[0])
        if self.cls == "TzInfo" and not names:  # pydantic gives a parsed time this kind of zone.
            return timezone(timedelta(seconds=parts[0]))
        record = empty or self.new()
        fields: dict[str, Any] = dict(zip(names or ("value",), parts, strict=False))
        for name in self._retired:
            fields.pop(name, None)
        fields.update(self._lacking())
        if fields.pop(FIELDS_SET, None) is not None:
            fields.update(fields.pop("__pydantic_extra__", None) or {})
            fields.pop("__pydantic_private__", None)
        for name, value in fields.items():
            record.fields[self._labels.get(name, name)] = value
        return record

    def labels(self, names: Names) -> list[str]:
        """Return the names that some stored fields have in a `Record`."""
        return [self._labels.get(name, name) for name in names]

    def _is_member(self, name: str) -> bool:
        """Return True if a value with the single field ``name`` is an enum member, and not a record.

        An enum member and a record with one field are stored in the same form.
        """
        return bool(self._recorded.members) or not name.isidentifier()  # a combination of flags


class StandIns(Classes):
    """Decodes values of any application class, using only the schema (``spec``) that the log records."""

    def __init__(self, spec: MachineSpec) -> None:
        super().__init__((), across_versions=True)
        self._recorded = contents_of(spec)
        self.schema: Final = (self._recorded.schema or Schema()).without_retired()

    def attribute_label(self, name: str) -> str:
        """Return an attribute's name in the application's code, given the name it is stored under."""
        return self.schema.attributes.get(name, Field()).label or name

    def fields_in(self, header: bytes) -> list[str]:
        """Return the name in a `Record` of each part of a stored value. A standard class has none."""
        layout = self.layout(header)
        return layout.shape.labels(layout.names) if isinstance(layout.shape, _StandIn) else []

    def is_current(self, encoded: bytes) -> bool:
        return True  # Nothing is written back.

    def _layout(self, header: Header) -> Layout:
        if header.is_factory:
            return super()._layout(header)
        if header.module == ".":
            shape = STANDARD[_UNSORTED.get(header.name, header.name)]
        else:
            stored = class_tag(header.name, header.module)
            tag = self._recorded.history.former_tags.get(stored, stored)
            recorded = self.schema.classes.get(tag, Class(ClassKind.RECORD))
            lacking = [it for it in recorded.fields if it not in (*header.fields, *header.names)]
            name = self.schema.label(tag) if recorded.label or tag != stored else header.name
            marked = (self._recorded.schema or self.schema).classes.get(tag, recorded).fields
            retired = tuple(it for it in header.fields if it in marked and marked[it].retired)
            shape = _StandIn(name, recorded, partial(self._read_defaults, tag, lacking), retired)
        return Layout(shape, header.names, header.has_identity)

    def _read_defaults(self, cls: str, fields: list[str]) -> dict[str, Any]:
        encoded = {name: self._recorded.defaults.fields.get(cls, {}).get(name) for name in fields}
        return {name: Reader(self).read(iter(unpack(it))) for name, it in encoded.items() if it}
