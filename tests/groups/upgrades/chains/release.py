"""`Release`: the declarations of a shop as plain data, and the source text that they stand for.

A *plain value* is JSON. A member of the enum is ``{"@": "Plan", "name": ...}``, and a record is a dict of its
fields, with the first name of its class under ``"@"``. No name is used twice in a chain.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final, Literal

Plain = Any
Kind = Literal["dataclass", "attrs", "struct", "model"]
Style = Literal["default", "no init", "required", "varying"]

_HEADER: Final = """\
import copy, dataclasses, enum, json, uuid
from typing import Annotated
import attrs, msgspec, pydantic
from mosaik import Machine, Retired, Since, command, query
"""
_FIELD_FUNCTIONS: Final = {
    "dataclass": "dataclasses.field",
    "attrs": "attrs.field",
    "struct": "msgspec.field",
    "model": "pydantic.Field",
}
#: What every release has. ``APP`` is its `Application`.
_SHOP: Final = """\
    @command
    def store(self, tag: str, key: str, value: str, uses: list[str]) -> str:
        self.orders[key] = APP.parse(value, uses)
        return self.done(tag)

    @command
    def change(self, tag: str, key: str, name: str, value: str, uses: list[str]) -> str:
        APP.change(self.orders, key, name, APP.parse(value, uses))
        return self.done(tag)

    @command
    def assign(self, tag: str, name: str, value: str, uses: list[str]) -> str:
        new = APP.parse(value, uses)
        if isinstance(new, list) and isinstance(getattr(self, name), list):
            getattr(self, name).extend(new)
        else:
            setattr(self, name, new)
        return self.done(tag)

    @command
    def later(self, tag: str, name: str, after: int, value: str, uses: list[str]) -> str:
        arguments = APP.parse(value, uses)
        self.schedule(getattr(Shop, name)(f"timer {tag}", **arguments), after=after, key=tag)
        return self.done(tag)

    @command
    def forget(self, tag: str, key: str) -> str:
        self.cancel(key)
        return self.done(tag)

    def note(self, tag, item, **arguments):
        self.items[tag] = item
        self.calls[tag] = json.dumps([APP.number, APP.plain(arguments)])
        return self.done(tag)

    def done(self, tag):
        self.runs[tag] = self.runs.get(tag, 0) + 1
        return json.dumps([APP.number, self.context.version])

    @query
    def everything(self) -> str:
        return json.dumps({name: APP.plain(getattr(self, name)) for name in Shop.__annotations__})
"""


@dataclass
class Slot:
    """A field, an attribute or an argument.

    Attributes:
        types: The members of its union, each as `type_of` names it.
        source: The retired slot whose values `migrate` copies to this one.
    """

    name: str
    types: list[str]
    default: Plain = None
    style: Style = "default"
    since: int = 0
    retired: int = 0
    source: str = ""


@dataclass
class Record:
    """A class with fields. No edit touches the first."""

    name: str
    fields: list[Slot]
    kind: Kind = "dataclass"
    has_slots: bool = False
    is_frozen: bool = False
    tag: str = ""


@dataclass
class Release:
    """The code and the configuration that a member is started with.

    Attributes:
        records: By their first names. An `Address` is nested, and an `Item` is also an argument.
        commands: The optional arguments of each command that edits may touch.
        edits: The kinds of the edits that led here from the previous release.
    """

    records: dict[str, Record]
    attributes: list[Slot]
    commands: dict[str, list[Slot]]
    plans: list[str]
    queries: list[str] = field(default_factory=list[str])
    number: int = 0
    version: int = 1
    auto_upgrade: bool = True
    edits: list[str] = field(default_factory=list[str])

    def slots(self) -> Iterator[Slot]:
        for record in self.records.values():
            yield from record.fields
        yield from self.attributes
        for arguments in self.commands.values():
            yield from arguments

    def features(self) -> set[str]:
        """Name all that a call may need: the version, commands, enum members, slots and their types."""
        typed = {f"{slot.name}: {each}" for slot in self.slots() for each in slot.types}
        versions = {f"version {number + 1}" for number in range(self.version)}
        return {*versions, *self.commands, *self.plans, *(it.name for it in self.slots()), *typed}

    def complete(self, value: Plain) -> Plain:
        """Return a value as this code constructs it: with its defaults for the fields left out."""
        if type_of(value) not in self.records:
            return value
        defaults = {slot.name: slot.default for slot in self.records[value["@"]].fields}
        return {name: self.complete(each) for name, each in (defaults | value).items()}

    def source(self) -> str:
        lines = [_HEADER, "class Plan(enum.Enum):"]
        lines += [f"    {name} = {name.lower()!r}" for name in self.plans]
        for record in self.records.values():
            lines += ["", *_class_header(record)]
            lines += [f"    __tag__ = {record.tag!r}"] * bool(record.tag)
            lines += [f"    {self._declare(slot, record.kind)}" for slot in record.fields]
        return "\n".join([*lines, "", *self._machine(), "", _SHOP])

    def _machine(self) -> Iterator[str]:
        order, item = self.records["Order"].name, self.records["Item"].name
        yield f'class Shop(Machine, name="shop", version={self.version}):'
        yield f"    orders: dict[str, {order}] = {{}}\n    items: dict[str, {item}] = {{}}"
        yield "    calls: dict[str, str] = {}\n    runs: dict[str, int] = {}\n    migrated: int = 1"
        yield from (f"    {self._declare(slot)}" for slot in self.attributes)
        for name, arguments in self.commands.items():
            declared = "".join(f", {self._declare(slot)}" for slot in arguments)
            passed = "".join(f", {slot.name}={slot.name}" for slot in arguments)
            yield f"\n    @command\n    def {name}(self, tag: str, item: {item}{declared}) -> str:"
            yield f"        return self.note(tag, item{passed})"
        for name in self.queries:
            yield f"\n    @query\n    def {name}(self) -> str:\n        return {name!r}"
        yield "\n    def migrate(self, version):\n        self.migrated += 1"
        for slot in (each for each in self.slots() if each.source):
            yield f"        if version == {slot.since}:"
            if slot in self.attributes:
                yield f"            self.{slot.name} = self.{slot.source}"
            else:
                yield "            for key in list(self.orders):"
                value = f"copy.deepcopy(self.orders[key].{slot.source})"
                yield f"                APP.change(self.orders, key, {slot.name!r}, {value})"

    def _declare(self, slot: Slot, kind: Kind | None = None) -> str:
        names = {role: record.name for role, record in self.records.items()} | {"list": "list[int]"}
        annotation = " | ".join(names.get(each, each) for each in slot.types)
        marks = [f"Since({slot.since})"] * bool(slot.since)
        marks += [f"Retired({slot.retired})"] * bool(slot.retired)
        if marks:
            annotation = f"Annotated[{annotation}, {', '.join(marks)}]"
        if slot.style == "required":
            return f"{slot.name}: {annotation}"
        default = "uuid.uuid4()" if slot.style == "varying" else self._literal(slot.default)
        if kind is not None:
            default = _field_default(slot, kind, default)
        return f"{slot.name}: {annotation} = {default}"

    def _literal(self, value: Plain) -> str:
        if not isinstance(value, dict):
            return repr(value)
        if type_of(value) == "Plan":
            return f"Plan.{value['name']}"
        return f"{self.records['Address'].name}(street={value['street']!r})"


def type_of(value: Plain) -> str:
    """Return "int", "str", "list", "None", "Plan", or the first name of a record's class."""
    if value is None:
        return "None"
    name = type(value).__name__
    return str(value["@"]) if name == "dict" else name


def _class_header(record: Record) -> list[str]:
    options = f"kw_only=True, frozen={record.is_frozen}"
    if record.kind == "struct":
        return [f"class {record.name}(msgspec.Struct, {options}):"]
    if record.kind == "model":
        options = f"arbitrary_types_allowed=True, frozen={record.is_frozen}"
        return [f"class {record.name}(pydantic.BaseModel, {options}):"]
    decorator = "attrs.define" if record.kind == "attrs" else "dataclasses.dataclass"
    return [f"@{decorator}({options}, slots={record.has_slots})", f"class {record.name}:"]


def _field_default(slot: Slot, kind: Kind, default: str) -> str:
    needs_factory = slot.style == "varying" or type_of(slot.default) in {"list", "Address"}
    factory = "factory" if kind == "attrs" else "default_factory"
    options = f"{factory}=lambda: {default}" if needs_factory else f"default={default}"
    if is_set_after_init(slot, kind):
        return f"{_FIELD_FUNCTIONS[kind]}({options}, init=False)"
    return f"{_FIELD_FUNCTIONS[kind]}({options})" if needs_factory else default


def is_set_after_init(slot: Slot, kind: Kind) -> bool:
    """Return True for `init=False`, which only some kinds of classes have."""
    return slot.style == "no init" and kind in {"dataclass", "attrs"}
