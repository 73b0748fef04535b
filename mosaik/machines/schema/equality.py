"""Find the classes that are used as keys, and the edits that change which keys are equal.

Keys that become equal merge into one entry. A key that no longer equals what it did is not found.
"""

from collections.abc import Iterator
from typing import Final

from mosaik.machines.schema.model import Class, Container, Schema, Type, tag_of, unions_within
from mosaik.machines.schema.subtyping import CONTAINERS, MAPPINGS

_KEYED: Final = ("dict", "Table", "Mapping", "MutableMapping", "set", "Set", "MutableSet")
_SETS: Final = ("set", "frozenset", "Set", "MutableSet")


def key_classes(schema: Schema) -> set[str]:
    """Return the stored names of the classes that occur in the keys of the machine's dict and set attributes.

    The values of these classes determine the order in which the entries are stored.
    """
    keys = [
        each.arguments[0]
        for attribute in schema.attributes.values()
        for each in attribute.type
        if isinstance(each, Container) and each.name in _KEYED
    ]
    return {tag_of(each) for key in keys for union in unions_within(key) for each in union} - {""}


def item_classes(schema: Schema) -> set[str]:
    """Return the stored names of the classes that occur within the items of sets in the machine's state."""
    stored = schema.reachable(each.type for each in schema.attributes.values())
    sets = (each for each in stored if isinstance(each, Container) and each.name in _SETS)
    return set(map(tag_of, schema.reachable(each.arguments[0] for each in sets)))


def equality_changes(tag: str, old: Schema, new: Schema) -> Iterator[tuple[str, str, str]]:
    """Yield each change to the equality of the class stored as `tag`, if both schemas use it in keys.

    Each change is three texts for a message: what has changed, how it compared before, and how it compares
    now.
    """
    if tag not in new.classes or not (changes := [*_differences(tag, old, new)]):
        return
    if all(tag in map(tag_of, each.reachable(_keys(each))) for each in (old, new)):
        yield from changes


def _differences(tag: str, old: Schema, new: Schema) -> Iterator[tuple[str, str, str]]:
    before, after = old.classes[tag], new.classes[tag]
    subject = f"class {old.label(tag)}"
    if before.equality is not after.equality:
        yield subject, f"by {before.equality}", f"by {after.equality}"
    elif _compared(before, after) != _compared(after, before):
        ways = (
            ", ".join(_compared(*it)) or "no field" for it in ((before, after), (after, before))
        )
        yield subject, f"by {next(ways)}", f"by {next(ways)}"
    # A `StrEnum` equals a text, and a named tuple any other tuple.
    if (
        before.scalar != after.scalar
        and _shares_a_union(tag, old)
        and not (before.members and tag in key_classes(old))
    ):
        yield subject, f"as {before.scalar or 'itself'}", f"as {after.scalar or 'itself'}"
    for name in sorted(before.members.keys() & after.members.keys()):
        one, other = (each.members[name].compares_as or name for each in (before, after))
        if one != other:
            yield f"member {old.label(tag, name)}", f"as {one}", f"as {other}"


def _compared(cls: Class, other: Class) -> list[str]:
    """Return the names of the fields that `cls` compares for equality, and that `other` has too."""
    return [name for name, it in cls.fields.items() if it.is_compared and name in other.fields]


def _keys(schema: Schema) -> list[Type]:
    """Return the types of all mapping keys and set items that a schema stores, sends or returns."""
    calls = (of for it in schema.calls.values() for of in (it.result, *it.arguments.values()))
    stored = (each.type for each in schema.attributes.values())
    found = schema.reachable([*stored, *calls, schema.events, schema.rejections])
    containers = (each for each in found if isinstance(each, Container))
    return [
        it.arguments[0] for it in containers if it.name in _SETS or CONTAINERS[it.name] <= MAPPINGS
    ]


def _shares_a_union(tag: str, schema: Schema) -> bool:
    keys = _keys(schema)
    classes = (schema.classes.get(tag_of(each)) for each in schema.reachable(keys))
    fields = [field.type for cls in classes if cls is not None for field in cls.fields.values()]
    unions = (union for of in keys + fields for union in unions_within(of))
    return any(
        tag in map(tag_of, it) and len({*map(tag_of, {*it} - {"None"})}) > 1 for it in unions
    )
