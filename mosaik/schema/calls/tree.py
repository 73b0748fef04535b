"""Parse the schema text from `describe_schema` into a tree of calls, arguments and fields.

Logs and clients hold that text, so it cannot change, and this module reads it as it is.
A record that contains itself is described once, and the tree then has a cycle.
"""

import ast
import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from typing import Any, Final, NamedTuple

import msgspec

from mosaik.schema.calls.names import TASK_PREFIX

#: Starts the path of the item that holds the `Retirement` of a part.
RETIRED_PREFIX: Final = "@retired:"
_NOTES: Final = re.compile(
    r"(?:, at position (\d+))?(?:, since (\d+))?(?:, default (\w+))?(, optional)?\Z"
)
_TEXT: Final = r'"(?:\\.|[^"\\])*"'
_LABELS: Final = re.compile(rf"((?:{_TEXT}|.)+?)(?: \| |\Z)")
_RECORD: Final = re.compile(r"(record|model|tuple)(?: with (.+?)=('.*'|\".*\"|-?\d+))?")
#: A member of a `TextForm` that lists its values, and one of those.
_TEXT_MEMBER: Final = re.compile(rf"(@\w+:)((?:(?:{_TEXT}|-?\d+),?)+)")
_TEXT_VALUE: Final = re.compile(rf"{_TEXT}|-?\d+")
_SAME_AS: Final = "same as "
#: None, an empty map and an empty array.
_EMPTY: Final = ("c0", "80", "90")


class Layout(NamedTuple):
    """How a record is encoded: as an array or a map, and with which tag in a union."""

    is_array: bool = False
    tag_field: str = ""
    tag: str | int | None = None

    def __str__(self) -> str:
        kind = "named tuple" if self.is_array else "record"
        if self.tag_field == "_type":
            return f"class {self.tag}"
        return kind if self.tag is None else f"{kind} with {self.tag_field}={self.tag!r}"


class Retirement(msgspec.Struct, frozen=True, omit_defaults=True):
    """The mark `Retired()` in a schema; see `mosaik.schema.calls.retired`.

    Attributes:
        default: The only value that the part may have, or nothing if it must be absent.
        order: The fields of its record as they were declared, which is their order in a fingerprint.
        is_deleted: Whether the code that was recorded last lacks the part.
    """

    default: bytes
    order: tuple[str, ...]
    is_deleted: bool = False

    def __str__(self) -> str:
        return msgspec.json.encode(self).decode()


@dataclass(eq=False)
class Record:
    """A node that has fields: a call, or a class within its arguments."""

    path: str
    layout: Layout
    is_model: bool
    fields: dict[str, "Part"] = field(default_factory=dict[str, "Part"])

    @cached_property
    def keyed_fields(self) -> list[tuple[str | int, "Part"]]:
        """The fields with their keys in a map, or in order with their indices in an array."""
        if not self.layout.is_array:
            return [*self.fields.items()]
        start = int(self.layout.tag is not None)
        indexed = {start + (it.position or 0): it for it in self.fields.values()}
        return [(index, indexed[index]) for index in sorted(indexed)]


@dataclass(eq=False)
class Part:
    """An argument, a field, or the items of a container. Its `labels` and `records` form a union.

    Attributes:
        call: The name of the command or query that contains it.
        items: The parts within its containers: "item", "key", "value", or a position in a tuple.
        default: The value that senders leave out, in hexadecimal, "None" if that is unknown, or "".
        is_optional: Whether it may be absent from its record, without having a default.
    """

    path: str
    call: str
    position: int | None
    since: int
    default: str
    is_optional: bool
    retired: Retirement | None = None
    labels: set[str] = field(default_factory=set[str])
    items: dict[str, "Part"] = field(default_factory=dict[str, "Part"])
    records: dict[Layout, Record] = field(default_factory=dict[Layout, Record])

    @property
    def members(self) -> set[str]:
        return self.labels | set(map(str, self.records))

    @property
    def omitted(self) -> bytes | None:
        """The encoding of `default`, unless the schema's form of it may lack a tag or a label."""
        if self.default in ("", "None"):
            return None
        is_plain = self.default in _EMPTY or not _has_tags(self, set())
        return bytes.fromhex(self.default) if is_plain else None

    def describe(self, machine: str) -> str:
        """Return its name in the application's words, such as "Shop.put(request.note)"."""
        is_task = self.call.startswith(TASK_PREFIX)
        call = self.call.removeprefix(TASK_PREFIX) if is_task else f"{machine}.{self.call}"
        return f"{call}({self.path[len(self.call) + 1 :]})"

    @property
    def noun(self) -> str:
        return "argument" if self.path[len(self.call) + 1 :].isidentifier() else "field"


def _has_tags(part: Part, seen: set[Part]) -> bool:
    if part in seen:
        return False
    seen.add(part)
    fields = [it for record in part.records.values() for it in record.fields.values()]
    return (
        any(layout.tag is not None for layout in part.records)
        or any(label.startswith("text(") for label in part.labels)
        or any(_has_tags(it, seen) for it in (*part.items.values(), *fields))
    )


class Tree:
    """The `calls` of a schema by name, its `parts` by path, and all its `records`. Get one from `tree_of`."""

    def __init__(self, schema: Mapping[str, str]) -> None:
        self.calls: Final[dict[str, Record]] = {}
        self.parts: Final[dict[str, Part]] = {}
        #: The tagged records, which have a path of their own, with the names of their calls.
        self._tagged: dict[str, tuple[Record, str]] = {}
        references: list[tuple[Part, str]] = []
        for path in sorted(schema):  # A path follows all its prefixes.
            shape = schema[path]
            described = _record(path, schema.get(shape.removeprefix(_SAME_AS), shape))
            if described is not None and described.layout.tag is not None:
                owner = self.parts.get(path.removesuffix(f".{described.layout.tag}"))
                if owner is not None and shape.startswith(_SAME_AS):
                    references.append((owner, shape.removeprefix(_SAME_AS)))
                elif owner is not None:
                    owner.records[described.layout] = described
                    self._tagged[path] = described, owner.call
                else:
                    self.calls[path] = described
                    self._tagged[path] = described, path
            elif (part := self._add_part(path, shape)) is not None:
                if mark := schema.get(RETIRED_PREFIX + path):
                    part.retired = msgspec.json.decode(mark, type=Retirement)
                targets = [it for it in part.labels if it.startswith(_SAME_AS)]
                part.labels.difference_update(targets)
                references += [(part, it.removeprefix(_SAME_AS)) for it in targets]
        for part, target in references:
            if (record := self._record_at(target, is_array=False)) is not None:
                part.records[record.layout] = record
        inner = [record for part in self.parts.values() for record in part.records.values()]
        self.records: Final = [*self.calls.values(), *dict.fromkeys(inner)]

    def _record_at(self, path: str, *, is_array: bool) -> Record | None:
        if path in self._tagged:
            return self._tagged[path][0]
        records = self.parts[path].records if path in self.parts else {}
        return records.get(Layout(is_array)) or records.get(Layout(not is_array))

    def _add_part(self, path: str, shape: str) -> Part | None:
        notes = _NOTES.search(shape)
        assert notes is not None  # All of them are optional.
        position, since, default, optional = notes.groups()
        if (place := self._place_of(path, is_array=position is not None)) is None:
            return None
        siblings, name, call = place
        part = Part(
            path,
            call,
            None if position is None else int(position),
            int(since or 1),
            default or "",
            optional is not None,
        )
        for label in _LABELS.findall(shape[: notes.start()]):
            if (record := _record(path, label)) is not None:
                part.records[record.layout] = record
            elif label != "tagged":
                part.labels.update(_split_text_form(label))
        siblings[name] = self.parts[path] = part
        return part

    def _place_of(self, path: str, *, is_array: bool) -> tuple[dict[str, Part], str, str] | None:
        """Return the fields or items that a path belongs to, its name there, and its call."""
        for end in reversed(range(len(path))):  # A name may contain dots.
            prefix, rest = path[:end], path[end + 1 :]
            if path[end] == "[" and prefix in self.parts:
                return self.parts[prefix].items, rest.removesuffix("]"), self.parts[prefix].call
            if path[end] == "." and (record := self._record_at(prefix, is_array=is_array)):
                call = (
                    self._tagged[prefix][1] if prefix in self._tagged else self.parts[prefix].call
                )
                return record.fields, rest, call
        return None


def tree_of(schema: Mapping[str, str]) -> Tree:
    """Return the tree of a schema. It is shared, so do not change it."""
    return _cached_tree(tuple(schema.items()))


@lru_cache(maxsize=16)
def _cached_tree(schema: tuple[tuple[str, str], ...]) -> Tree:
    return Tree(dict(schema))


def _record(path: str, label: str) -> Record | None:
    if (found := _RECORD.fullmatch(label)) is None:
        return None
    kind, tag_field, tag = found.groups()
    layout = Layout(kind == "tuple", tag_field or "", tag and ast.literal_eval(tag))
    return Record(path, layout, kind == "model")


def _split_text_form(label: str) -> Iterator[str]:
    """Make a constant of each text that an enum or a Literal has in a `TextForm`."""
    if not label.startswith("text("):
        yield label
        return
    yield _TEXT_MEMBER.sub(r"\1", label)
    for name, values in _TEXT_MEMBER.findall(label):
        yield from (json.dumps(f"{name}{json.loads(it)}") for it in _TEXT_VALUE.findall(values))


class Pairs:
    """The `records` and `parts` that two trees have in the same place."""

    def __init__(self, one: Tree, other: Tree) -> None:
        self.records: Final[dict[tuple[Record, Record], None]] = {}
        self.parts: Final[list[tuple[Part, Part]]] = []
        self._add_records(one.calls, other.calls)

    def _add_records(self, ours: Mapping[Any, Record], theirs: Mapping[Any, Record]) -> None:
        for key, record in ours.items():
            if key in theirs and (record, theirs[key]) not in self.records:
                self.records[record, theirs[key]] = None
                self._add_parts(record.fields, theirs[key].fields)

    def _add_parts(self, ours: Mapping[str, Part], theirs: Mapping[str, Part]) -> None:
        for name, part in ours.items():
            if name in theirs:
                self.parts.append((part, theirs[name]))
                self._add_parts(part.items, theirs[name].items)
                self._add_records(part.records, theirs[name].records)

    def new_fields(self) -> Iterator[Part]:
        """Yield the fields that only the second tree has, in records that both have."""
        for one, other in self.records:
            yield from (part for name, part in other.fields.items() if name not in one.fields)
