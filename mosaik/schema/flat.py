"""The *flat* record of mosaik 0.11, which is in force until all members have left that release.

Theory of operation
-------------------
A flat record is two lists of texts, whose keys start with the signs below. `lift` reads them as a `Recorded`,
so that no other module knows them.

It says less than a `StateSchema`: a place holds a "record" or an "enum", but not which one. Where it is
silent, `lift` takes the description of the running code, as 0.11 did. The rows may contradict that. So the
leader checks every row before it replaces a flat record.

This release starts no flat record and changes no schema in one. It only adds the defaults of new fields.
"""

import hashlib
import json
import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final
from urllib.parse import unquote

from msgspec.structs import replace

from mosaik.primitives.machine_record import MachineRecord
from mosaik.schema.change import SchemaChange, needs_mark
from mosaik.schema.compare import Change, Kind, key_classes
from mosaik.schema.contents import EncodedDefaults, Recorded
from mosaik.schema.history import History
from mosaik.schema.model import (
    ANY,
    DICT_KINDS,
    VARIADIC_TUPLE,
    Alternative,
    Attribute,
    Class,
    ClassKind,
    Constant,
    Container,
    Field,
    Index,
    Member,
    Reference,
    StateSchema,
    Type,
    Variable,
    class_tag,
    tag_of,
    union_of,
)
from mosaik.schema.subtyping import steps_of

#: In `types`: the attributes or, before "MODULE:NAME", the parts of a class.
_ROWS: Final = "#"
_ENUM_NUMBER: Final = "@"
#: What the instances of a class hold besides their fields, and the former names of an enum's members.
_FORM: Final = "%form "
_REVISION: Final = "%revision"
#: In `defaults`, before a value. Any other item there is the fingerprint of an attribute's default.
_ATTRIBUTE, _FIELD, _ARGUMENT = "=", ".", "+"
#: Classes that were listed only for mosaik 0.10.
_IGNORED: Final = ("TzInfo", "<this data needs mosaik 0.11>")
#: Lists a class that no code has. mosaik 0.11 refuses such a record, and quotes the name.
BARRIER: Final = ((_ROWS, "[]"), (f"{_ROWS}:<this data needs mosaik 0.12>", "{}"))

_FINGERPRINT: Final = re.compile(r"[0-9a-f]{16}|")
_SYNONYMS: Final[dict[str, str]] = {
    "NoneType": "None",
    "Cursor": "record",
    VARIADIC_TUPLE: "tuple",
    ClassKind.FLAG: "enum",
    **dict.fromkeys((*DICT_KINDS, ClassKind.TYPED_DICT), "dict"),
}
#: The kinds that mean the same in both descriptions.
_COMPARABLE: Final = frozenset(
    (
        *("None", "bool", "int", "float", "str", "bytes", "Decimal", "UUID", "date", "datetime"),
        *("list", "deque", "set", "frozenset", "tuple", "dict", "Table", "record", "enum"),
    )
)


def lists_rows(record: MachineRecord) -> bool:
    """Return True if a record lists attributes. One of mosaik 0.9, or of later code, does not."""
    return _ROWS in dict(record.types)


def is_pinned(record: MachineRecord) -> bool:
    """Return False for a record of mosaik 0.10, under which rows have the defaults of the code."""
    return _REVISION in dict(record.types)


def lift(record: MachineRecord, code: StateSchema) -> Recorded:
    """Return the contents of a flat record."""
    items = dict(record.types)
    fields: dict[str, dict[str, bytes]] = {}
    for key, value in _values(record, _FIELD).items():
        qualified, _, name = key.rpartition(".")
        fields.setdefault(_tag(qualified), {})[name] = value
    defaults = EncodedDefaults(_values(record, _ATTRIBUTE), fields, _values(record, _ARGUMENT))
    contents = Recorded(defaults=defaults, revision=int(items.get(_REVISION, 0)))
    if _ROWS not in items:
        return contents
    lifter = _Lifter(items, code, record.version)
    return replace(contents, schema=lifter.schema(), history=lifter.history())


def refuse_lost_class(change: Change) -> SchemaChange | None:
    """Word the refusal of a class that has replaced one which a flat record does not name."""
    if change.kind is not Kind.RETYPED or change.old not in ("record", "enum"):
        return None
    refusal = needs_mark(
        f"{change.subject} has {change.new} in place of a class that mosaik 0.11 has recorded",
        'If it was renamed, give it `__tag__ = "OLD_NAME"`. Otherwise upgrade mosaik with the earlier '
        "classes first",
    )
    return refusal._replace(subject=change.subject)


def with_defaults(record: MachineRecord, defaults: EncodedDefaults) -> MachineRecord:
    """Return a flat record that also has these defaults."""
    values = {_ATTRIBUTE + name: each for name, each in defaults.attributes.items()}
    values |= {_ARGUMENT + path: each for path, each in defaults.arguments.items()}
    listed = [path[1:] for path, _ in record.types if path.startswith(_ROWS)]
    for tag, fields in defaults.fields.items():
        variants = [each for each in listed if _tag(each) == tag]
        for qualified in variants or [tag if ":" in tag else f":{tag}"]:
            values |= {f"{_FIELD}{qualified}.{name}": each for name, each in fields.items()}
    items = dict(record.defaults) | {key: b64encode(each).decode() for key, each in values.items()}
    return replace(record, defaults=tuple(sorted(items.items())))


def fingerprints(record: MachineRecord) -> Iterator[tuple[str, str, str]]:
    """Yield the tag, name and fingerprint of each field that rows may lack. Some defaults have only that."""
    for tag, parts in _classes(dict(record.types)).items():
        for name, text in parts.items():
            if text and _FINGERPRINT.fullmatch(text):
                yield tag, name, text


def attribute_fingerprints(record: MachineRecord) -> dict[str, str]:
    """Return the fingerprint of each attribute's default that was too large to record."""
    items = dict(record.defaults)
    return {it: items[it] for it in items if it.isidentifier() and _ATTRIBUTE + it not in items}


def fingerprint_of(tokens: Iterable[list[Any]], pack: Callable[[list[Any]], bytes]) -> str:
    """Return the fingerprint of a default's tokens. It leaves out the headers."""
    chunks = (pack([it[:1] if it.__class__ is tuple else it for it in each]) for each in tokens)
    return hashlib.sha256(b"".join(chunks)).hexdigest()[:16]


def _values(record: MachineRecord, sign: str) -> dict[str, bytes]:
    return {key[1:]: b64decode(text) for key, text in record.defaults if key.startswith(sign)}


def _tag(qualified: str) -> str:
    module, _, name = qualified.partition(":")
    return class_tag(name, module)


def _classes(items: dict[str, str]) -> dict[str, dict[str, str]]:
    listed = {_tag(path[1:]): text for path, text in items.items() if path.startswith(_ROWS)}
    return {tag: json.loads(text) for tag, text in listed.items() if tag not in ("", *_IGNORED)}


class _Lifter:
    """Follows the types of the code along the recorded paths, such as ``orders[value](Shipped).at``."""

    def __init__(self, items: dict[str, str], code: StateSchema, version: int) -> None:
        self._items = items
        self._code = code
        self._base_paths = [path for path in items if path.endswith("__base__")]
        self._forms = {
            _tag(path.removeprefix(_FORM)): text.split()
            for path, text in items.items()
            if path.startswith(_FORM)
        }
        self._classes = {tag: self._class(tag, parts) for tag, parts in _classes(items).items()}
        for tag, cls in code.without_retired(version).classes.items():
            if cls.kind is ClassKind.TYPED_DICT:  # Those were not listed.
                self._classes.setdefault(tag, replace(cls, fields=dict(cls.fields)))

    def schema(self) -> StateSchema:
        attributes = {name: self._attribute(name) for name in json.loads(self._items[_ROWS])}
        enums = {tag: self._call_enum(tag, cls) for tag, cls in self._code.call_enums.items()}
        return StateSchema(attributes, self._classes, enums)

    def history(self) -> History:
        renamed: dict[str, dict[str, str]] = {}
        for tag, words in self._forms.items():
            for name, _, value in (word.partition("=") for word in words if "=" in word):
                renamed.setdefault(tag, {})[unquote(name)] = unquote(value)
        return History(removed_members=renamed)

    def _class(self, tag: str, parts: dict[str, str]) -> Class:
        own = self._code.classes.get(tag, Class(ClassKind.RECORD))
        has_values = not all(map(_FINGERPRINT.fullmatch, parts.values()))
        has_numbers = any(
            self._kinds(f"{_ENUM_NUMBER}{tag}.{name}") == [it] for name, it in parts.items()
        )
        if has_values or has_numbers or (own.members and all(parts.values())):
            # A value that is no scalar is listed as the name of the first member that has it.
            members = {
                name: Member("" if it in parts or it == "None" else it)
                for name, it in parts.items()
            }
            return replace(own if own.members else Class(ClassKind.ENUM), members=members)
        if own.kind is not ClassKind.RECORD and parts:
            own = Class(ClassKind.RECORD)
        form = set(self._forms.get(tag, ())) - {"+use_enum_values", *parts}
        return replace(
            own,
            fields={name: Field(own.fields.get(name, Field()).type) for name in parts},
            has_room=bool(form and own.kind is ClassKind.RECORD)
            or (own.has_room and not (own.private or own.has_extra)),
            has_extra="+extra" in form,
            private=[name for name in own.private if name in form],
        )

    def _call_enum(self, tag: str, own: Class) -> Class:
        members = dict(own.members)
        for name, member in own.members.items():
            numbers = self._kinds(f"{_ENUM_NUMBER}{tag}.{name}")
            if numbers and member.value not in numbers:
                members[name] = Member(numbers[0])
        return replace(own, members=members)

    def _kinds(self, path: str) -> list[str]:
        return self._items[path].split(" | ") if path in self._items else []

    def _attribute(self, name: str) -> Attribute:
        kinds, index = self._kinds(name), None
        if kinds and kinds[0].startswith("IndexOf("):
            source, *fields = re.findall(r"'([^']*)'", definition := kinds.pop(0))
            index = Index(source, tuple(fields), definition.endswith("unique=True)"))
        if (own := self._code.attributes.get(name)) is None:
            return Attribute(tuple(kinds) or (ANY,), index=index)
        self._lift_key_bases(name, own)
        return Attribute(self._type(own.type, name), index=index, options=own.options)

    def _lift_key_bases(self, name: str, own: Attribute) -> None:
        paths = [it for it in self._base_paths if it.startswith(f"{name}[key]")]
        bases = ["" if it == "Enum" else it for path in paths for it in self._kinds(path)]
        for tag in key_classes(StateSchema({name: own})) & self._classes.keys():
            cls = self._classes[tag]
            if cls.members and bases and cls.scalar not in bases:
                self._classes[tag] = replace(cls, scalar=bases[0])

    def _kind(self, each: Alternative) -> str:
        if tag := tag_of(each):
            kind = str(self._code.classes[tag].kind)
        elif isinstance(each, Container | Constant):
            kind = each.name if isinstance(each, Container) else str(each.of)
        else:
            kind = str(each)
        return _SYNONYMS.get(kind, kind)

    def _type(self, own: Type, path: str) -> Type:
        kinds = {_SYNONYMS.get(each, each) for each in self._kinds(path)}
        if not kinds or ANY in kinds or any(isinstance(each, Variable) for each in own):
            return own
        added = _COMPARABLE - kinds
        kept = [
            it for it in own if self._kind(it) not in added and tag_of(it) in ("", *self._classes)
        ]
        removed = (kinds & _COMPARABLE) - set(map(self._kind, kept))
        # The items of `list[A] | set[B]` share a path, so it describes neither.
        steps = [step for each in kept if isinstance(each, Container) for step in steps_of(each)]
        if len(steps) == len(set(steps)):
            kept = [self._within(each, path) for each in kept]
        return union_of([*kept, *removed] or kinds)

    def _within(self, each: Alternative, path: str) -> Alternative:
        if isinstance(each, Container):
            paths = [path + step for step in steps_of(each)]
            return replace(each, arguments=tuple(map(self._type, each.arguments, paths)))
        if isinstance(each, Reference):
            fields, own = self._classes[each.name].fields, self._code.classes[each.name].fields
            # A class is described where it first occurs, and is named there only within a union.
            for name in fields.keys() & own.keys():
                for inner in self._items.keys() & {f"{path}({each.name}).{name}", f"{path}.{name}"}:
                    fields[name] = replace(fields[name], type=self._type(own[name].type, inner))
        return each
