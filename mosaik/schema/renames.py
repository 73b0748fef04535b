"""Finds the classes that a release has renamed without a mark, and gives a schema their new tags.

A class is renamed only if its place says so: the old class is gone, a new one is in its place, and neither
shares a union with another class. Its fields prove nothing, because `Delivered(at)` looks like `Shipped(at)`.
"""

from collections.abc import Iterator, Mapping
from typing import TypeVar

from msgspec.structs import replace

from mosaik.schema.history import History
from mosaik.schema.model import (
    ANY,
    Alternative,
    Attribute,
    Class,
    ClassKind,
    Constant,
    Container,
    EnumValue,
    Field,
    Reference,
    StateSchema,
    Type,
    tag_of,
    union_of,
    unions_within,
)
from mosaik.schema.subtyping import matching_places

T = TypeVar("T")

#: The new tag of each renamed class, by its old one.
Renames = Mapping[str, str]


def find_renames(old: StateSchema, new: StateSchema, history: History) -> Renames:
    """Return the classes of `old` that have another tag in `new`."""
    gone = old.classes.keys() - new.all_classes.keys()
    fresh = new.classes.keys() - old.all_classes.keys()
    former = history.former_tags
    renames = {former[tag]: tag for tag in sorted(fresh) if former.get(tag) in gone}
    if gone and fresh:
        gone -= {*renames, *_in_unions(old)}
        fresh -= {*former, *history.removed_classes, *_in_unions(new)}
    # Each round can look into the classes that the one before has paired.
    while gone and fresh:
        pairs = _classes_in_one_place(renamed_schema(old, renames), new)
        pair = next((it for it in pairs if it[0] in gone and it[1] in fresh), None)
        if pair is None:
            break
        gone.remove(pair[0])
        fresh.remove(pair[1])
        renames[pair[0]] = pair[1]
    return renames


def _tags_in(schema: StateSchema, union: Type) -> set[str]:
    tags = set(map(tag_of, union)) & schema.classes.keys()
    return {tag for tag in tags if schema.classes[tag].kind is not ClassKind.OPAQUE}


def _fields_of(schema: StateSchema) -> dict[tuple[str, str], Field]:
    fields: dict[tuple[str, str], Field] = {
        ("", name): it for name, it in schema.attributes.items()
    }
    for tag, cls in schema.classes.items():
        fields.update({(tag, name): each for name, each in cls.fields.items()})
    return fields


def _in_unions(schema: StateSchema) -> Iterator[str]:
    for field in _fields_of(schema).values():
        for union in unions_within(field.type):
            if len(tags := _tags_in(schema, union)) > 1 or ANY in union:
                yield from tags


def _classes_in_one_place(old: StateSchema, new: StateSchema) -> Iterator[tuple[str, str]]:
    before, after = _fields_of(old), _fields_of(new)
    for key in sorted(before.keys() & after.keys()):
        for _, ours, theirs in matching_places(before[key].type, after[key].type):
            for one, other in zip(_tags_in(old, ours), _tags_in(new, theirs), strict=False):
                if old.classes[one].kind is new.classes[other].kind:
                    yield one, other


def renamed_keys(by_tag: Mapping[str, T], renames: Renames) -> dict[str, T]:
    """Return a mapping whose keys are the new tags."""
    return {renames.get(tag, tag): each for tag, each in by_tag.items()}


def renamed_history(history: History, renames: Renames) -> History:
    """Return a history that has the new tags, and the old ones among its `former_tags`."""
    former = {old: renames.get(tag, tag) for old, tag in history.former_tags.items()} | {**renames}
    return replace(
        history,
        former_tags={old: tag for old, tag in former.items() if old != tag},
        removed_members=renamed_keys(history.removed_members, renames),
    )


def renamed_schema(schema: StateSchema, renames: Renames) -> StateSchema:
    """Return a schema that has the new tags."""
    if not renames:
        return schema

    def reference(of: str | Reference) -> str | Reference:
        return of if isinstance(of, str) else Reference(renames.get(of.name, of.name))

    def alternative(each: Alternative) -> Alternative:
        if isinstance(each, Constant):
            return replace(each, of=reference(each.of))
        if isinstance(each, Container | Reference):
            each = replace(each, arguments=tuple(map(union, each.arguments)))
        if isinstance(each, Reference | EnumValue):
            each = replace(each, name=renames.get(each.name, each.name))
        return each

    def union(of: Type) -> Type:
        return union_of(map(alternative, of))

    def attribute(each: Attribute) -> Attribute:
        options = each.options and replace(each.options, factory=reference(each.options.factory))
        return replace(each, type=union(each.type), options=options)

    def cls(each: Class) -> Class:
        fields = {name: replace(it, type=union(it.type)) for name, it in each.fields.items()}
        return replace(each, fields=fields, bases=sorted(renames.get(it, it) for it in each.bases))

    return StateSchema(
        {name: attribute(each) for name, each in schema.attributes.items()},
        {renames.get(tag, tag): cls(each) for tag, each in schema.classes.items()},
        schema.call_enums,
    )
