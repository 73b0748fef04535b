"""Mask the negative members of the flags in a `Schema`; see `mosaik.encoding.flags`.

The bytes by which a key is sorted hold a flag's real value. A view finds a bare flag under either value, but
nothing finds one within a tuple or an index. Such a flag is *pinned*: its schema keeps the negative value, so
that a node whose Python has another is refused.
"""

from collections.abc import Container as Tags
from collections.abc import Mapping

from msgspec import msgpack
from msgspec.structs import replace

from mosaik.encoding.flags import masked
from mosaik.machines.schema.model import Class, ClassKind, Container, Schema, Type, tag_of
from mosaik.machines.schema.subtyping import CONTAINERS, MAPPINGS
from mosaik.machines.schema.wire import ShortSlot


def with_masked_flags(schema: Schema, pinned: Tags[str] | None = None) -> Schema:
    """Return the schema with masked flags, except for the `pinned` ones, which default to its own."""
    flags = {tag: it for tag, it in schema.classes.items() if it.kind is ClassKind.FLAG}
    if not flags:
        return schema
    pinned = pinned_flags(schema) if pinned is None else pinned
    changed = {tag: _masked_class(it, is_pinned=tag in pinned) for tag, it in flags.items()}

    def slots(old: Mapping[str, ShortSlot]) -> dict[str, ShortSlot]:
        return {key: _with_masked_default(it, flags) for key, it in old.items()}

    classes = {
        tag: replace(cls, wire=tuple(replace(it, fields=slots(it.fields)) for it in cls.wire))
        for tag, cls in (schema.classes | changed).items()
    }
    calls = {name: replace(it, wire=slots(it.wire)) for name, it in schema.calls.items()}
    return replace(schema, classes=classes, calls=calls)


def _with_masked_default(slot: ShortSlot, flags: Mapping[str, Class]) -> ShortSlot:
    # These are the first bytes of the signed integers in MessagePack.
    if isinstance(slot, str) or not slot.default.startswith(("e", "f", "d0", "d1", "d2", "d3")):
        return slot
    values = [
        int(value)
        for tag in slot.enums.keys() & flags.keys()
        for form in flags[tag].wire
        for value in _masked(form.values).values()
    ]
    if not values:
        return slot
    default = masked(msgpack.decode(bytes.fromhex(slot.default)), values)
    return replace(slot, default=msgpack.encode(default).hex())


def pinned_flags(schema: Schema) -> set[str]:
    """Return the stored names of the classes within indexes, and within tuples that are keys."""
    types: list[Type] = []
    for attribute in schema.attributes.values():
        for each in attribute.type:
            if isinstance(each, Container) and (
                CONTAINERS[each.name] <= MAPPINGS or each.name.lower().endswith("set")
            ):
                types += [(it,) for it in each.arguments[0] if isinstance(it, Container)]
        if (index := attribute.index) is not None:
            source = schema.attributes.get(index.source, attribute).type
            types += [it.arguments[0] for it in source if isinstance(it, Container)]
            for path in index.paths:
                *_, fields = schema.fields_along(index.source, path)
                types += [it.type for it in fields]
    return set(map(tag_of, schema.reachable(types)))


def _masked_class(cls: Class, *, is_pinned: bool) -> Class:
    values = {} if is_pinned else _masked({name: it.value for name, it in cls.members.items()})
    members = {name: replace(cls.members[name], value=it) for name, it in values.items()}
    wire = tuple(replace(it, values=it.values | _masked(it.values)) for it in cls.wire)
    return replace(cls, members=cls.members | members, wire=wire)


def _masked(values: Mapping[str, str]) -> dict[str, str]:
    numbers = {name: int(it) for name, it in values.items() if it.removeprefix("-").isdecimal()}
    return {name: str(masked(it, numbers.values())) for name, it in numbers.items()}
