"""Recognize the type changes between releases for which mosaik converts the stored values by itself.

These need no `migrate` method in the application. A text becomes the member of a `StrEnum` that has it as its
value, and a dict becomes a `Table`.
"""

from collections.abc import Iterator

from mosaik.machines.schema.model import (
    ANY,
    DICT_KINDS,
    Alternative,
    ClassKind,
    Constant,
    Container,
    Role,
    Schema,
    Type,
    tag_of,
)
from mosaik.machines.schema.subtyping import matching_positions, uncovered


def is_text(each: Alternative) -> bool:
    """Return True if a member of a union is `str` or a `Literal` text."""
    return each == "str" or (isinstance(each, Constant) and each.of == "str")


def is_text_enum(schema: Schema, each: Alternative) -> bool:
    """Return True if a member of a union is an enum that derives from `str`."""
    cls = schema.classes.get(tag_of(each))
    return cls is not None and cls.kind is ClassKind.ENUM and cls.scalar == "str"


def is_dict(each: Alternative) -> bool:
    """Return True for `dict` and its standard subclasses."""
    return isinstance(each, Container) and each.name in DICT_KINDS


def is_table(each: Alternative) -> bool:
    """Return True if a member of a union is mosaik's mapping type `Table`."""
    return isinstance(each, Container) and each.name == "Table"


def convertible(lost: list[Alternative], after: Type, new: Schema) -> list[Alternative]:
    """Return the union members in `lost` whose values mosaik can convert to the type `after`."""
    has_enum = any(is_text_enum(new, each) for each in after)
    has_table = any(map(is_table, after))
    return [it for it in lost if (has_enum and is_text(it)) or (has_table and is_dict(it))]


def converted_positions(old: Type, new: Type, path: str = "") -> Iterator[tuple[str, Type, Type]]:
    """Walk two types in parallel, and yield each position's path with the old and the new type there.

    Unlike `matching_positions`, this also descends into the keys and values of a dict that has become a
    `Table`.
    """
    for position, before, after in matching_positions(old, new, path):
        yield position, before, after
        dicts = [it for it in uncovered(before, after) if isinstance(it, Container) and is_dict(it)]
        tables = [it for it in after if isinstance(it, Container) and is_table(it)]
        for each in dicts if tables else ():
            yield from converted_positions(
                (Container("Table", each.arguments),), (*tables,), position
            )


def new_tables(old: Schema, new: Schema) -> set[str]:
    """Return the names of the attributes that are a dict in `old` and a `Table` in `new`."""
    types = (
        (name, it.type, new.attributes.get(name, it).type) for name, it in old.attributes.items()
    )
    return {
        name
        for name, before, after in types
        if any(map(is_dict, before)) and any(map(is_table, after))
        if not (any(map(is_table, before)) or any(map(is_dict, after)))
    }


def _converts(before: Type, after: Type, new: Schema) -> bool:
    positions = converted_positions(before, after) if before != after else ()
    return any(convertible(uncovered(one, other), other, new) for _, one, other in positions)


def _converted_classes(old: Schema, new: Schema) -> set[str]:
    return {
        tag
        for tag in old.classes.keys() & new.classes.keys()
        for name, field in old.classes[tag].fields.items()
        if name in new.classes[tag].fields
        if _converts(field.type, new.classes[tag].fields[name].type, new)
    }


def converts_returned(old: Schema, new: Schema) -> bool:
    """Return True if results, events or rejections written under `old` need conversion under `new`."""
    results = [
        (it.result, new.calls[name].result) for name, it in old.calls.items() if name in new.calls
    ]
    if any(_converts(before, after, new) for before, after in [*results, (old.events, new.events)]):
        return True
    return bool(_converted_classes(old, new) & new.tags_with(Role.RETURNED | Role.QUERY_RETURNED))


def converted_attributes(old: Schema, new: Schema) -> set[str]:
    """Return the names of the attributes whose stored values may need conversion under `new`."""
    tags = _converted_classes(old, new)
    names: set[str] = set()
    for name, before in old.attributes.items():
        after = new.attributes.get(name)
        if after is None or after.index != before.index:
            continue
        within = old.reachable([before.type]) if tags else set[Alternative]()
        # `Any` may hold an instance of each class.
        if (
            _converts(before.type, after.type, new)
            or ANY in within
            or tags & {*map(tag_of, within)}
        ):
            names.add(name)
    return names
