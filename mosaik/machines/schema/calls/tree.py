"""A `Schema`'s commands and queries as a tree of arguments and fields, with paths like `put.order.note`.

The log records defaults and `Retired()` marks by these paths, and the command hashes of idempotency keys
depend on those records, so a path can never change. A class has a node for each position where it occurs. But
one that contains itself has a single node in each call, at its first position, and the tree then has a cycle.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final, NamedTuple

from mosaik.errors import ConfigError
from mosaik.machines.schema.calls.labels import covers, kind_of, kind_of_constant, limits_of
from mosaik.machines.schema.model import Schema
from mosaik.machines.schema.wire import (
    Deleted,
    DeletedParts,
    Form,
    Nested,
    Retirement,
    ShortSlot,
    Slot,
    full_slot,
)
from mosaik.primitives.call_names import NAME_FIELD, TASK_PREFIX

#: A few nested classes can occur in very many positions.
#: Limit: The arguments, fields and items of all calls, counting each use of a class
#: Value: {MAX_PARTS}
#: Beyond it: `ConfigError` when the new code joins
#: Remedy: Let calls take smaller classes, or ids.
MAX_PARTS: Final = 200_000
#: None, an empty map and an empty array.
_EMPTY: Final = ("c0", "80", "90")


class Layout(NamedTuple):
    """How a class with fields is encoded in a call: as an array or as a map.

    In a union, ``tag`` is the value that identifies the class, and ``tag_field`` is the key that holds it.
    """

    is_array: bool = False
    tag_field: str = ""
    tag: str | int | None = None

    def __str__(self) -> str:
        kind = "named tuple" if self.is_array else "record"
        if self.tag_field == "_type":
            return f"class {self.tag}"
        return kind if self.tag is None else f"{kind} with {self.tag_field}={self.tag!r}"


class Meaning(NamedTuple):
    """The enum member that an encoded value stands for: the enum's stored name, and the member's names."""

    tag: str
    names: tuple[str, ...]


@dataclass(eq=False)
class RecordNode:
    """A node that has fields: a call, or a class within its arguments."""

    path: str
    layout: Layout
    is_model: bool
    nested: Nested | None = None
    fields: dict[str, Part] = field(default_factory=dict[str, "Part"])

    @cached_property
    def keyed_fields(self) -> list[tuple[str | int, Part]]:
        """The fields with their encoded keys: names if the record is a map, and indices if it is an array."""
        if not self.layout.is_array:
            return [*self.fields.items()]
        start = int(self.layout.tag is not None)
        indexed = {start + (it.position or 0): it for it in self.fields.values()}
        return [(index, indexed[index]) for index in sorted(indexed)]


@dataclass(eq=False)
class Part:
    """The tree's node for one argument, field or container item, which describes the types that it allows.

    Its type is the union of `labels` and of the classes in `records`.

    Attributes:
        call: The name of the command or query that contains it.
        deleted: Its description, if it was marked `Retired()` and the most recently recorded code has deleted
            it.
        labels: The texts that name its scalar and container types, and one for each value of its enums.
        meanings: The enum member that each such value stands for, by its label.
        items: The nodes for the contents of its containers, by the keys of `Slot.items`.
    """

    path: str
    call: str
    slot: Slot
    deleted: Deleted | None = None
    labels: set[str] = field(default_factory=set[str])
    meanings: dict[str, Meaning] = field(default_factory=dict[str, Meaning])
    items: dict[str, Part] = field(default_factory=dict[str, "Part"])
    records: dict[Layout, RecordNode] = field(default_factory=dict[Layout, RecordNode])

    @property
    def position(self) -> int | None:
        return self.slot.position

    @property
    def default(self) -> str:
        return self.slot.default

    @property
    def retired(self) -> Retirement | None:
        return self.slot.retired

    @property
    def has_text_form(self) -> bool:
        return any(label.startswith("text(") for label in self.labels)

    @property
    def members(self) -> set[str]:
        return self.labels | set(map(str, self.records))

    @property
    def omitted(self) -> bytes | None:
        """The encoded default value that senders leave out of a call instead of sending it.

        It is None if senders always send this argument or field, or if the default's exact bytes are unknown.
        """
        if self.default in ("", "None"):
            return None
        is_plain = self.default in _EMPTY or not _has_tags(self, set())
        return bytes.fromhex(self.default) if is_plain else None

    def lacks(self, other: Part) -> list[str]:
        """Return the names of the types in ``other``'s union that allow a value which this type refuses."""
        # The `str` of a `TextForm` takes only the texts of its members.
        general = [it for it in self.labels if not kind_of_constant(it)]
        general = [it for it in general if it != "str" or not self.has_text_form]
        missing = other.members - self.members
        return sorted(it for it in missing if not any(covers(wide, it) for wide in general))

    def is_encoded_like(self, other: Part) -> bool:
        """Return True if this argument or field and ``other`` use the same encoding for values both allow.

        They do not if only one of them converts its values to text with a `TextForm`, which may add a prefix,
        or if only one is a `JsonValue`, which allows less than `Any`.
        """
        return not any(it.startswith("text(") or it == "json" for it in self.labels ^ other.labels)

    def is_decided_by_value(self, other: Part) -> bool:
        """Return True if one can tell from an encoded value alone whether this type and ``other`` allow it.

        The two are the types of one argument or field in two releases. A value that both types allow must
        also mean the same to both.
        """
        ours, theirs = other.lacks(self), self.lacks(other)
        shared = {*map(kind_of, self.labels)} & {*map(kind_of, other.labels)}
        is_plain = all(
            kind_of_constant(it)
            or kind_of(it) in ("null", "int", "float", "class", "flag")
            or (kind_of(it) in shared and (limits_of(it) or it == kind_of(it) != "datetime"))
            for it in ours + theirs
        )
        return self.is_encoded_like(other) and (is_plain or not ours or not theirs)

    def is_narrowed_by(self, other: Part) -> bool:
        """Return True if the type ``other`` refuses some values of this type, and decodes the rest alike."""
        return bool(other.lacks(self)) and self.is_decided_by_value(other)

    def describe(self, machine: str) -> str:
        """Return this part's name for messages, such as "Shop.put(request.note)"."""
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
        or part.has_text_form
        or any(_has_tags(it, seen) for it in (*part.items.values(), *fields))
    )


class Tree:
    """Describes the nested arguments of a schema's commands and tasks, or of its queries.

    A tree is shared and read-only. `calls` has the calls by name, `parts` the arguments, fields and items by
    path, and `records` all calls and classes. Building a tree raises `LookupError` if the schema names a
    class that it lacks, and `ConfigError` if it has too many parts.
    """

    def __init__(
        self, schema: Schema, deleted: DeletedParts | None = None, *, of_queries: bool = False
    ) -> None:
        self.calls: Final[dict[str, RecordNode]] = {}
        self.parts: Final[dict[str, Part]] = {}
        self.records: Final[list[RecordNode]] = []
        self.forms: Final = schema.forms
        self.deleted: Final = deleted or {}
        #: Each record with the name of its call, by its path and whether it is an array.
        self._positions: dict[tuple[str, bool], tuple[RecordNode, str]] = {}
        for name, call in sorted(schema.calls.items()):
            if call.is_query == of_queries:
                record = self.calls[name] = RecordNode(name, Layout(False, NAME_FIELD, name), False)
                _Builder(self, self.forms, name).fill(record, call.wire)
        for path, parts in sorted(self.deleted.items()):  # A path follows all its prefixes.
            for key, each in parts.items():
                self._add_deleted(path, key, each)

    def add_record(self, record: RecordNode, call: str) -> None:
        self.records.append(record)
        self._positions[record.path, record.layout.is_array] = record, call

    def _add_deleted(self, path: str, key: str, deleted: Deleted) -> None:
        record, call = self._positions.get((path, deleted.slot.position is not None), (None, ""))
        if record is not None and key not in record.fields:
            builder = _Builder(self, deleted.forms, call, record)
            record.fields[key] = builder.part(f"{path}.{key}", deleted.slot)
            record.fields[key].deleted = deleted

    @cached_property
    def _encoding(self) -> object:
        records = {(each.path, each.layout, each.is_model) for each in self.records}
        parts = {
            path: (
                it.members,
                (it.position, it.slot.since, it.default, it.slot.is_optional),
                (it.retired, it.deleted is None),
            )
            for path, it in self.parts.items()
        }
        return records, parts

    def __eq__(self, other: object) -> bool:
        """Return True if both trees accept the same encoded calls, whatever their classes are called."""
        return self is other or (isinstance(other, Tree) and self._encoding == other._encoding)

    def __hash__(self) -> int:
        return len(self.parts)


class Trees:
    """A `Schema` with its two `Tree`s: one of commands and tasks, and one of queries."""

    def __init__(self, schema: Schema, deleted: DeletedParts | None = None) -> None:
        self.schema: Final = schema
        self._deleted = deleted

    @cached_property
    def commands(self) -> Tree:
        return Tree(self.schema, self._deleted)

    @cached_property
    def queries(self) -> Tree:
        return Tree(self.schema, of_queries=True)


class _Builder:
    """Adds the nodes of one call to a `Tree`, below the ``enclosing`` record if one is given."""

    def __init__(
        self,
        tree: Tree,
        forms: Mapping[str, tuple[Form, ...]],
        call: str,
        enclosing: RecordNode | None = None,
    ) -> None:
        self._tree = tree
        self._forms = forms
        self._call = call
        #: The records that enclose the current part, and those that contain themselves.
        self._shared = {enclosing.nested: enclosing} if enclosing else {}
        self._recursive: set[Nested] = set()

    def fill(self, record: RecordNode, slots: Mapping[str, ShortSlot]) -> None:
        self._tree.add_record(record, self._call)
        for key in sorted(slots):
            record.fields[key] = self.part(f"{record.path}.{key}", full_slot(slots[key]))

    def part(self, path: str, slot: Slot) -> Part:
        if len(self._tree.parts) >= MAX_PARTS:
            raise ConfigError(
                f"the calls have more than {MAX_PARTS} arguments, fields and items, if each use of a "
                "class is counted. Let them take smaller classes, or ids"
            )
        part = self._tree.parts[path] = Part(path, self._call, slot, labels={*slot.labels})
        for tag, prefix in slot.enums.items():
            self._add_enum(part, tag, prefix)
        # The order decides the path of a recursive class: tagged records, then the map, then the array.
        untagged = [each for each in slot.records if each.tag is None]
        for nested in (each for each in slot.records if each.tag is not None):
            self._add_record(part, nested)
        for is_array in False, True:
            for nested in untagged:
                if self._forms[nested.name][nested.form].is_array == is_array:
                    self._add_record(part, nested)
            for step in sorted(slot.items, key=lambda it: (len(it), it)):
                if (step not in ("key", "value")) == is_array:
                    part.items[step] = self.part(f"{path}[{step}]", full_slot(slot.items[step]))
        return part

    def _add_enum(self, part: Part, tag: str, prefix: str) -> None:
        (form,) = self._forms[tag]
        for name, value in sorted(form.values.items()):
            label = "flag " * form.is_flag + value
            if prefix:
                label = json.dumps(f"{prefix}{json.loads(value)}")
            part.labels.add(label)
            part.meanings[label] = Meaning(tag, (*part.meanings.get(label, ("", ()))[1], name))

    def _add_record(self, part: Part, nested: Nested) -> None:
        if (record := self._shared.get(nested)) is not None:
            self._recursive.add(nested)
        else:
            form = self._forms[nested.name][nested.form]
            path = part.path if nested.tag is None else f"{part.path}.{nested.tag}"
            layout = Layout(form.is_array, nested.tag_field, nested.tag)
            record = self._shared[nested] = RecordNode(path, layout, form.is_model, nested)
            self.fill(record, form.fields)
            # Repeating records that contain each other would take exponential time.
            if nested not in self._recursive:
                del self._shared[nested]
        part.records[record.layout] = record


class Pairs:
    """Matches up two schemas' calls: pairs the classes, arguments and fields at the same position."""

    def __init__(self, one: Tree, other: Tree) -> None:
        self.records: Final[dict[tuple[RecordNode, RecordNode], None]] = {}
        self.parts: Final[list[tuple[Part, Part]]] = []
        self._add_records(one.calls, other.calls)

    def _add_records(
        self, ours: Mapping[Any, RecordNode], theirs: Mapping[Any, RecordNode]
    ) -> None:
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

    def narrowed_parts(self) -> dict[Part, Part]:
        """Return the arguments and fields whose type allows fewer values in the second schema.

        The result maps each node of the first tree to its counterpart in the second.
        """
        return {old: new for old, new in self.parts if old.is_narrowed_by(new)}

    def new_fields(self) -> Iterator[Part]:
        """Yield the arguments and fields that the second schema adds to calls and classes that both have."""
        for one, other in self.records:
            yield from (part for name, part in other.fields.items() if name not in one.fields)
