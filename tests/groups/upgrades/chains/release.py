"""`Release`: the declarations of a shop as plain data, and the source text that they stand for.

A *plain value* is JSON. A member of the enum is ``{"@": "Plan", "name": ...}``, and a record is a dict of its
fields, with the first name of its class under ``"@"``. Plain values have only first names, whatever the code
calls things by now. No name is used twice in a chain, except that the classes of the union have alike fields.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final, Literal

Plain = Any
Kind = Literal["dataclass", "attrs", "struct", "model"]
Style = Literal["default", "no init", "required", "varying"]

#: Stands for the version of a `Retired()` that has none.
UNVERSIONED: Final = -1
#: The classes that share no place with another class. All others are the stages of an order.
SOLE_CLASSES: Final = ("Address", "Order", "Item")

_HEADER: Final = """\
import copy, dataclasses, enum, json, uuid
from collections import OrderedDict, defaultdict, deque
from typing import Annotated
import attrs, msgspec, pydantic
from mosaik import Machine, Retired, Since, StoredAs, Table, command, query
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
        name = APP.label(name)
        if isinstance(new, list) and isinstance(getattr(self, name), list):
            getattr(self, name).extend(new)
        else:
            setattr(self, name, new)
        return self.done(tag)

    @command
    def credit(self, tag: str, value: str, uses: list[str]) -> str:
        key = APP.key(*APP.parse(value, uses).values())
        self.balances[key] = self.balances.get(key, 0) + 500
        kinds = [it for it in (Table, defaultdict, OrderedDict, dict) if isinstance(self.balances, it)]
        return self.done(tag, mapping=kinds[0].__name__)

    @command
    def remember(self, tag: str) -> str:
        self.recent.append(tag)
        return self.done(tag, maxlen=self.recent.maxlen)

    @command
    def later(self, tag: str, name: str, after: int, value: str, uses: list[str]) -> str:
        arguments = APP.parse(value, uses)
        self.schedule(getattr(Shop, name)(f"timer {tag}", **arguments), after=after, key=tag)
        return self.done(tag)

    @command
    def audit(self, tag: str) -> str:
        APP.state(self)
        return self.done(tag)

    @command
    def forget(self, tag: str, key: str) -> str:
        self.cancel(key)
        return self.done(tag)

    def note(self, tag, item, **arguments):
        self.items[tag] = item
        self.calls[tag] = json.dumps([APP.number, APP.plain(arguments)])
        return self.done(tag)

    def done(self, tag, **options):
        self.runs[tag] = self.runs.get(tag, 0) + 1
        return json.dumps([APP.number, self.context.version, options])

    @query
    def everything(self) -> str:
        return json.dumps(APP.state(self))
"""


@dataclass
class Named:
    """Something that can be renamed.

    Attributes:
        name: Its first name.
        is_marked: Whether the code states the first name after a rename.
    """

    name: str
    new_name: str = field(default="", kw_only=True)
    is_marked: bool = field(default=False, kw_only=True)

    @property
    def label(self) -> str:
        """The name in the code."""
        return self.new_name or self.name

    @property
    def stored_name(self) -> str:
        return self.name if self.is_marked else self.label


@dataclass
class Plan(Named):
    """A member of the enum."""

    value: int | str


@dataclass
class Slot(Named):
    """A field, an attribute, an argument or a part of a key.

    Attributes:
        types: The members of its union, each as `type_of` names it.
        source: The retired slot whose values `migrate` copies to this one.
    """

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
    uses_enum_values: bool = False
    tag: str = ""


@dataclass
class Release:
    """The code and the configuration that a member is started with.

    Attributes:
        records: By their first names. An `Address` is nested, and an `Item` is also an argument.
        commands: The optional arguments of each command that edits may touch.
        key: The parts of a key of ``balances``.
        mapping: The class of ``balances``.
        maxlen: That of the deque ``recent``.
        edits: The kinds of the edits that led here from the previous release.
    """

    records: dict[str, Record]
    attributes: list[Slot]
    commands: dict[str, list[Slot]]
    plans: list[Plan]
    key: list[Slot]
    enum_base: str = "Enum"
    mapping: str = "dict"
    maxlen: int | None = None
    queries: list[str] = field(default_factory=list[str])
    number: int = 0
    version: int = 1
    auto_upgrade: bool = True
    edits: list[str] = field(default_factory=list[str])

    def slots(self) -> Iterator[Slot]:
        for record in self.records.values():
            yield from record.fields
        yield from self.attributes
        yield from self.key
        for arguments in self.commands.values():
            yield from arguments

    def labels(self) -> dict[str, str]:
        return {each.name: each.label for each in (*self.slots(), *self.plans)}

    def features(self) -> set[str]:
        """Name all that a call may need: versions, commands, enum members, slots, types and options."""
        typed = {f"{slot.name}: {each}" for slot in self.slots() for each in slot.types}
        versions = {f"version {number + 1}" for number in range(self.version)}
        options = {f"mapping {self.mapping}", f"maxlen {self.maxlen}"}
        options |= {f"{slot.name} retired" for slot in self.slots() if slot.retired}
        options |= {f"values in {role}" for role, it in self.records.items() if it.uses_enum_values}
        return {*versions, *self.commands, *self.labels(), *typed, *options}

    def complete(self, value: Plain) -> Plain:
        """Return a value as this code constructs it: with its defaults for the fields left out."""
        if type_of(value) not in self.records:
            return value
        defaults = {slot.name: slot.default for slot in self.records[value["@"]].fields}
        return {name: self.complete(each) for name, each in (defaults | value).items()}

    def source(self) -> str:
        lines = [_HEADER, f"class Plan(enum.{self.enum_base}):"]
        lines += [f"    {plan.label} = {plan.value!r}" for plan in self.plans]
        if renamed := {plan.label: plan.name for plan in self.plans if plan.is_marked}:
            lines.append(f"    __stored_as__ = {renamed}")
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
        key = ", ".join(map(self._annotation, self.key))
        empty = {"defaultdict": "defaultdict(int)", "OrderedDict": "OrderedDict()"}
        mapping = "Table" if self.mapping == "Table" else "dict"
        yield f"    balances: {mapping}[tuple[{key}], int] = {empty.get(self.mapping, '{}')}"
        yield f"    recent: deque[str] = deque(maxlen={self.maxlen})"
        yield from (f"    {self._declare(slot)}" for slot in self.attributes)
        for name, arguments in self.commands.items():
            declared = "".join(f", {self._declare(slot)}" for slot in arguments)
            passed = "".join(f", {slot.name}={slot.label}" for slot in arguments)
            yield f"\n    @command\n    def {name}(self, tag: str, item: {item}{declared}) -> str:"
            yield f"        return self.note(tag, item{passed})"
        for name in self.queries:
            yield f"\n    @query\n    def {name}(self) -> str:\n        return {name!r}"
        yield "\n    def migrate(self, version):\n        self.migrated += 1"
        for slot in (each for each in self.slots() if each.source):
            source = self.labels()[slot.source]
            yield f"        if version == {slot.since}:"
            if slot in self.attributes:
                yield f"            self.{slot.label} = self.{source}"
            else:
                yield "            for key in list(self.orders):"
                value = f"copy.deepcopy(self.orders[key].{source})"
                yield f"                APP.change(self.orders, key, {slot.name!r}, {value})"

    def _annotation(self, slot: Slot) -> str:
        names = {role: record.name for role, record in self.records.items()} | {"list": "list[int]"}
        annotation = " | ".join(names.get(each, each) for each in slot.types)
        marks = [f"Since({slot.since})"] * bool(slot.since)
        if slot.retired:
            marks.append("Retired()" if slot.retired == UNVERSIONED else f"Retired({slot.retired})")
        if slot.is_marked:
            marks.append(f"StoredAs({slot.name!r})")
        return f"Annotated[{annotation}, {', '.join(marks)}]" if marks else annotation

    def _declare(self, slot: Slot, kind: Kind | None = None) -> str:
        annotation = self._annotation(slot)
        if slot.style == "required":
            return f"{slot.label}: {annotation}"
        default = "uuid.uuid4()" if slot.style == "varying" else self._literal(slot.default)
        if kind is not None:
            default = _field_default(slot, kind, default)
        return f"{slot.label}: {annotation} = {default}"

    def _literal(self, value: Plain) -> str:
        if not isinstance(value, dict):
            return repr(value)
        if type_of(value) == "Plan":
            return f"Plan.{self.labels()[value['name']]}"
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
        options += ", use_enum_values=True" * record.uses_enum_values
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
