"""`StateSchema`: what the rows of a `Machine` may hold, as plain data.

It is a function of the code alone. Members agree on it, the log records it, and `mosaik schema dump` writes
it. Every key is a stored name. A `label` is the name in the code, where that is another one, and serves only
to show it. `Recorded` adds what a group remembers of its earlier releases.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from mosaik.encoding.records import NEVER, UNVERSIONED

ANY: Final = "Any"
#: The name of a `Container` that is a tuple of any length.
VARIADIC_TUPLE: Final = "tuple..."
#: The classes of `Options` that have the same rows, and so convert into each other.
DICT_KINDS: Final = ("dict", "OrderedDict", "defaultdict", "Counter")


class Node(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A part of a description. What a reader does not know is an error, and is never skipped."""


class Container(Node, frozen=True, tag="container", tag_field="is"):
    """A standard container, with the type of its items, of its keys and values, or of each position."""

    name: str
    arguments: tuple[Type, ...] = ()


class Reference(Node, frozen=True, tag="class", tag_field="is"):
    """An instance of the class with the tag `name`. A generic class has `arguments`."""

    name: str
    arguments: tuple[Type, ...] = ()


class EnumValue(Node, frozen=True, tag="enum_value", tag_field="is"):
    """The plain value of a member of an enum, as a model with ``use_enum_values`` holds it."""

    name: str


class Constant(Node, frozen=True, tag="literal", tag_field="is"):
    """One value of a `Literal`: the `repr` of a scalar, or the stored name of an enum's member."""

    of: str | Reference
    value: str


class Variable(Node, frozen=True, tag="variable", tag_field="is"):
    """In a generic class, the type argument at a position."""

    position: int


#: A text is the name of a standard scalar, or `ANY`.
Alternative: TypeAlias = str | Container | Reference | EnumValue | Constant | Variable
#: A union, from `union_of`. Most have one alternative.
Type: TypeAlias = tuple[Alternative, ...]


class Field(Node, frozen=True):
    """A field of a record.

    Attributes:
        retired: The version of its `Retired`, or True for one without a version.
        is_optional: Whether a `TypedDict` may lack it.
    """

    type: Type = (ANY,)
    label: str = ""
    retired: int | bool = False
    is_optional: bool = False

    @property
    def retired_by(self) -> int:
        """The result of `retired_of`."""
        return UNVERSIONED if self.retired is True else self.retired or NEVER


class Index(Node, frozen=True):
    """The arguments of an `IndexOf`."""

    source: str
    fields: tuple[str, ...]
    is_unique: bool = False

    def __str__(self) -> str:
        names = ", ".join(map(repr, (self.source, *self.fields)))
        return f"IndexOf({names}, unique=True)" if self.is_unique else f"IndexOf({names})"


class Options(Node, frozen=True):
    """How the dict or deque behaves that is an attribute's default.

    A `factory` that is a function has no lasting name. It is called ".NAME", after the first attribute whose
    default has it.
    """

    kind: str
    maxlen: int | None = None
    factory: str | Reference = ""

    def __str__(self) -> str:
        if self.maxlen is not None:
            return f"{self.kind}(maxlen={self.maxlen})"
        factory = spell((self.factory,))
        if factory.startswith("."):
            factory = f"the function of {factory[1:]}"
        return f"{self.kind}({factory})"


class Attribute(Field, frozen=True):
    """An attribute of the machine."""

    index: Index | None = None
    options: Options | None = None


class Member(Node, frozen=True):
    """A member of an enum. `value` is the `repr` that identifies it, or "" if only its name does."""

    value: str = ""
    label: str = ""


class ClassKind(StrEnum):
    """How the instances of a class are stored. Dataclasses, structs and models are all records."""

    RECORD = "record"
    TYPED_DICT = "TypedDict"
    ENUM = "enum"
    FLAG = "flag"
    #: A text or bytes, such as a path or a class from `register_type`.
    OPAQUE = "opaque"


class Class(Node, frozen=True):
    """A class that an annotation names.

    Attributes:
        scalar: The standard class that it derives from, such as "str" for a `StrEnum`.
        bases: The tags of the other classes of the schema that it derives from.
        has_room: Whether an instance can have attributes that are not fields.
        has_extra: Whether it is a model with ``extra="allow"``.
        private: The private attributes of a model that have a default.
    """

    kind: ClassKind
    label: str = ""
    fields: dict[str, Field] = {}
    members: dict[str, Member] = {}
    scalar: str = ""
    bases: list[str] = []
    has_room: bool = False
    has_extra: bool = False
    private: list[str] = []


class StateSchema(Node, frozen=True):
    """The attributes by name, and their classes by tag.

    Attributes:
        call_enums: The enums that only calls and results have. Their values must keep their meaning too.
    """

    attributes: dict[str, Attribute] = {}
    classes: dict[str, Class] = {}
    call_enums: dict[str, Class] = {}

    @property
    def all_classes(self) -> dict[str, Class]:
        return self.call_enums | self.classes

    def label(self, tag: str, part: str = "") -> str:
        """Return what the code calls a class, or one of its fields or members."""
        cls = self.classes.get(tag) or self.call_enums.get(tag) or Class(ClassKind.OPAQUE)
        name = cls.label or tag.rpartition(":")[2]
        found = cls.fields.get(part) or cls.members.get(part) or Member()
        return f"{name}.{found.label or part}" if part else name

    def reachable(self, types: Iterable[Type]) -> set[Alternative]:
        """Return the alternatives within some types, and within the classes that those name."""
        found: set[Alternative] = set()
        pending = list(types)
        while pending:
            for each in {it for union in unions_within(pending.pop()) for it in union} - found:
                found.add(each)
                if (cls := self.classes.get(tag_of(each))) is not None:
                    pending += [field.type for field in cls.fields.values()]
        return found

    def without_retired(self, version: int = UNVERSIONED) -> StateSchema:
        """Return the schema without what a version has retired, by default without all that is marked."""
        attributes = {name: it for name, it in self.attributes.items() if version < it.retired_by}
        classes: dict[str, Class] = {}
        for tag, cls in self.classes.items():
            fields = {name: it for name, it in cls.fields.items() if version < it.retired_by}
            classes[tag] = replace(cls, fields=fields)
        rest = replace(self, attributes=attributes, classes=classes)
        if rest == self:
            return self
        types = (each.type for each in attributes.values())
        used = set(map(tag_of, rest.reachable(types)))
        enums = {tag: cls for tag, cls in classes.items() if tag not in used and cls.members}
        classes = {tag: cls for tag, cls in classes.items() if tag in used}
        return StateSchema(attributes, classes, self.call_enums | enums)


def class_tag(name: str, module: str) -> str:
    """Return the tag of the class that a row's header names. The variants of a generic model share one."""
    name, module = name.partition("[")[0], module.partition("[")[0]
    return f"{module}:{name}" if module else name


def union_of(alternatives: Iterable[Alternative]) -> Type:
    """Return a union in an order that does not depend on how it was written."""
    return tuple(sorted(set(alternatives), key=lambda each: (each == "None", repr(each))))


def unions_within(of: Type) -> Iterator[Type]:
    """Yield a type and its arguments at any depth."""
    yield of
    for each in of:
        for argument in each.arguments if isinstance(each, Container | Reference) else ():
            yield from unions_within(argument)


def bound_type(of: Type, arguments: tuple[Type, ...]) -> Type:
    """Return the type of a generic class's field with the type arguments in place."""
    if not arguments:
        return of
    bound: list[Alternative] = []
    for each in of:
        if isinstance(each, Variable):
            bound += arguments[each.position]
        elif isinstance(each, Container | Reference):
            inner = tuple(bound_type(it, arguments) for it in each.arguments)
            bound.append(replace(each, arguments=inner))
        else:
            bound.append(each)
    return tuple(bound)


def tag_of(alternative: Alternative) -> str:
    """Return the tag of the class that an alternative names, or ""."""
    if isinstance(alternative, Constant):
        return tag_of(alternative.of)
    return alternative.name if isinstance(alternative, Reference | EnumValue) else ""


def spell(of: Iterable[Alternative]) -> str:
    """Return a type as an annotation would have it."""
    return " | ".join(map(_spell, of))


def _spell(each: Alternative) -> str:
    if isinstance(each, str):
        return each
    if isinstance(each, Variable):
        return f"T{each.position}"
    if isinstance(each, EnumValue):
        return f"the values of {each.name}"
    if isinstance(each, Constant):
        return f"Literal[{'.'.join(filter(None, (tag_of(each), each.value)))}]"
    arguments = ", ".join(map(spell, each.arguments))
    if each.name == VARIADIC_TUPLE:
        return f"tuple[{arguments}, ...]"
    return f"{each.name}[{arguments}]" if arguments else each.name
