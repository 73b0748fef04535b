"""The part of a `Schema` that says how commands, queries and tasks encode their arguments.

The stored state, results and events name the class of each value. A call is plain MessagePack, so its bytes
do not follow from the annotations alone: a class may be encoded as an array or a map, have a tag that
identifies it, or leave out a default.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import TypeAlias

from msgspec.structs import replace

from mosaik.machines.schema.node import Node


class Retirement(Node, frozen=True):
    """Describes an argument or field that is marked `Retired()` for removal.

    See `mosaik.machines.schema.calls.retired`.

    Attributes:
        default: The only encoded value that it may have, or empty bytes if it must be absent.
        order: The fields of its call or class in declared order. The hash of a command that goes with an
            idempotency key uses this order.
    """

    default: bytes
    order: tuple[str, ...]


class Nested(Node, frozen=True):
    """A reference from an argument's type to a class with fields, such as a dataclass.

    `name` is the class's stored name, and `form` selects one of the class's encodings (see `Form`). In a
    union, the value `tag` under the key `tag_field` identifies the class.
    """

    name: str
    form: int = 0
    tag_field: str = ""
    tag: str | int | None = None


class Slot(Node, frozen=True):
    """The encoded type of an argument, field or container item: a union of `labels`, `enums` and `records`.

    Attributes:
        labels: Its scalars, containers and literals, with their constraints; see `mosaik.encoding.labels`.
        enums: For each enum by its tag, the prefix of its values in a `TextForm`, or "".
        items: The slots within its containers: "item", "key", "value", or a position in a tuple.
        name: The field's stored name, if it is encoded under another key, as in a struct with
            ``rename``.
        position: Its index among the fields of a record that is an array.
        default: The value that senders leave out, in hexadecimal, "None" if that is unknown, or "".
        is_optional: Whether it may be absent from its record, without having a default.
    """

    labels: tuple[str, ...] = ()
    enums: dict[str, str] = {}
    records: tuple[Nested, ...] = ()
    items: dict[str, ShortSlot] = {}
    name: str = ""
    position: int | None = None
    since: int = 1
    default: str = ""
    is_optional: bool = False
    retired: Retirement | None = None


#: A text stands for a slot that has only this label, as most have.
ShortSlot: TypeAlias = Slot | str


class Form(Node, frozen=True):
    """How calls encode one class. A generic class has one `Form` for each choice of type arguments.

    Attributes:
        fields: The encoded types of the class's fields, by their keys in the encoding.
        is_model: Whether the record also lists its unset fields, as a Pydantic model does.
        values: The JSON of each member of an enum, by its stored name.
        is_flag: Whether the enum also accepts combinations of its members.
    """

    fields: dict[str, ShortSlot] = {}
    is_array: bool = False
    is_model: bool = False
    values: dict[str, str] = {}
    is_flag: bool = False


class Deleted(Node, frozen=True):
    """Describes an argument or field that was marked `Retired()` and then deleted from the code.

    Older callers may still send it, so its type (`slot`) and the encodings of its classes (`forms`) are kept.
    """

    slot: Slot
    forms: dict[str, tuple[Form, ...]] = {}


#: What was deleted, by the path of its record and its key there.
DeletedParts: TypeAlias = dict[str, dict[str, Deleted]]


def full_slot(slot: ShortSlot) -> Slot:
    """Return an argument's type description as a `Slot`, expanding the short form, which is a type name."""
    return Slot((slot,)) if isinstance(slot, str) else slot


def short_slot(slot: Slot) -> ShortSlot:
    """Return only the type's name, such as "int", if a `Slot` says nothing else, or else the slot."""
    return slot.labels[0] if slot.labels and slot == Slot(slot.labels[:1]) else slot


def _tags_in(slots: Mapping[str, ShortSlot]) -> Iterator[str]:
    """Yield the stored names of the classes that these argument types refer to, also within containers."""
    for slot in slots.values():
        if isinstance(slot, Slot):
            yield from slot.enums
            yield from (each.name for each in slot.records)
            yield from _tags_in(slot.items)


def forms_within(
    slots: Iterable[Mapping[str, ShortSlot]], forms: Mapping[str, tuple[Form, ...]]
) -> dict[str, tuple[Form, ...]]:
    """Return the encodings of all classes that these argument types use, at any depth, by stored name."""
    found: dict[str, tuple[Form, ...]] = {}
    pending = [tag for each in slots for tag in _tags_in(each)]
    while pending:
        if (tag := pending.pop()) not in found and tag in forms:
            found[tag] = forms[tag]
            pending += [inner for form in forms[tag] for inner in _tags_in(form.fields)]
    return dict(sorted(found.items()))


def renamed_slots(
    slots: Mapping[str, ShortSlot], renames: Mapping[str, str]
) -> dict[str, ShortSlot]:
    """Return these argument types with the stored name of each renamed class replaced by its new one."""

    def renamed(slot: Slot) -> Slot:
        return replace(
            slot,
            enums={renames.get(tag, tag): prefix for tag, prefix in slot.enums.items()},
            records=tuple(replace(it, name=renames.get(it.name, it.name)) for it in slot.records),
            items=renamed_slots(slot.items, renames),
        )

    return {key: it if isinstance(it, str) else renamed(it) for key, it in slots.items()}
