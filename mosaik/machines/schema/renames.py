"""Detect the classes that a release has renamed, and apply the renames to a schema.

A class's tag in the `Schema` changes with the class's name unless `__tag__` fixes it. A class counts as
renamed only if its position says so: the old class is gone, a new one is in its position, and neither shares
a union with another class. Its fields prove nothing, because `Delivered(at)` looks like `Shipped(at)`.
"""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from mosaik.machines.schema.history import History
from mosaik.machines.schema.model import (
    ANY,
    NAMED,
    Alternative,
    Attribute,
    Call,
    Class,
    ClassKind,
    Constant,
    Container,
    EnumValue,
    Reference,
    Role,
    Schema,
    Type,
    tag_of,
    union_of,
    unions_within,
)
from mosaik.machines.schema.subtyping import matching_positions
from mosaik.machines.schema.wire import renamed_slots

#: The new tag of each renamed class, by its old one.
type Renames = Mapping[str, str]


def find_renames(old: Schema, new: Schema, history: History) -> Renames:
    """Return a dict from the old to the new stored name of each class that was renamed between two schemas.

    If the evidence conflicts, the classes in the state and in commands' results take precedence over those in
    queries' results.
    """
    renames = _find(old, new, history, Role.STORED | Role.RETURNED)
    of_queries = _find(renamed_schema(old, renames), new, history, NAMED)
    return renames | {tag: it for tag, it in of_queries.items() if tag not in renames.values()}


def _find(old: Schema, new: Schema, history: History, roles: Role) -> dict[str, str]:
    gone, fresh = _only_in(old, new, roles), _only_in(new, old, roles)
    former = history.former_tags
    renames = {former[tag]: tag for tag in sorted(fresh) if former.get(tag) in gone}
    if gone and fresh:
        gone -= {*renames, *_in_unions(old, roles)}
        fresh -= {*former, *history.removed_classes, *_in_unions(new, roles)}
    # Each round can look into the classes that the one before has paired.
    while gone and fresh:
        pairs = _classes_at_one_position(renamed_schema(old, renames), new, roles)
        pair = next((it for it in pairs if it[0] in gone and it[1] in fresh), None)
        if pair is None:
            break
        gone.remove(pair[0])
        fresh.remove(pair[1])
        renames[pair[0]] = pair[1]
    return renames


def _only_in(schema: Schema, other: Schema, roles: Role) -> set[str]:
    """Return the stored names of the classes that `schema` uses in one of `roles`, but `other` does not.

    A role is a kind of use, such as in the state or in results. An enum that both schemas have is left out,
    because its values must keep their meaning however it is used.
    """
    return {
        tag
        for tag in schema.tags_with(roles)
        if tag not in other.classes
        or not (schema.roles[tag] & other.roles[tag] & roles or other.classes[tag].members)
    }


def _tags_in(schema: Schema, union: Type) -> set[str]:
    tags = set(map(tag_of, union)) & schema.classes.keys()
    return {tag for tag in tags if schema.classes[tag].kind is not ClassKind.OPAQUE}


def _positions_of(schema: Schema, roles: Role) -> dict[tuple[str, str], Type]:
    """Return the declared types of the machine's attributes and results, and of its classes' fields.

    Only the classes that are used in one of the ways in `roles`, such as in the state, are included.
    """
    positions = {("", name): each.type for name, each in schema.attributes.items()}
    for name, call in schema.calls.items():
        if Role.QUERY_RETURNED in roles or not call.is_query:
            positions["@result", name] = call.result
    for tag in schema.tags_with(roles):
        positions.update({(tag, name): it.type for name, it in schema.classes[tag].fields.items()})
    # A list of several classes proves no rename, and does not speak against one.
    for name, listed in ("events", schema.events), ("rejections", schema.rejections):
        if len(listed) == 1:
            positions["@listed", name] = listed
    return positions


def _in_unions(schema: Schema, roles: Role) -> Iterator[str]:
    for position in _positions_of(schema, roles).values():
        for union in unions_within(position):
            if len(tags := _tags_in(schema, union)) > 1 or ANY in union:
                yield from tags


def _classes_at_one_position(old: Schema, new: Schema, roles: Role) -> Iterator[tuple[str, str]]:
    before, after = _positions_of(old, roles), _positions_of(new, roles)
    for key in sorted(before.keys() & after.keys()):
        for _, ours, theirs in matching_positions(before[key], after[key]):
            for one, other in zip(_tags_in(old, ours), _tags_in(new, theirs), strict=False):
                if old.classes[one].kind is new.classes[other].kind:
                    yield one, other


def renamed_keys[T](by_tag: Mapping[str, T], renames: Renames) -> dict[str, T]:
    """Return a copy of a mapping by classes' stored names, with the renames applied to its keys."""
    return {renames.get(tag, tag): each for tag, each in by_tag.items()}


def renamed_history(history: History, renames: Renames) -> History:
    """Return the record of earlier releases with the renames applied, and the old class names reserved."""
    former = {old: renames.get(tag, tag) for old, tag in history.former_tags.items()} | {**renames}
    return replace(
        history,
        former_tags={old: tag for old, tag in former.items() if old != tag},
        removed_members=renamed_keys(history.removed_members, renames),
        retired_fields=renamed_keys(history.retired_fields, renames),
    )


def renamed_schema(schema: Schema, renames: Renames) -> Schema:
    """Return a schema in which each renamed class, and each reference to it, has the new stored name."""
    if not renames:
        return schema
    # A class that only calls have may be in the way.
    taken = (schema.classes.keys() - renames.keys()) & {*renames.values()}
    renames = {tag: f"(earlier):{tag}" for tag in taken} | {**renames}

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
        bases = sorted(renames.get(it, it) for it in each.bases)
        wire = tuple(replace(it, fields=renamed_slots(it.fields, renames)) for it in each.wire)
        return replace(each, fields=fields, bases=bases, wire=wire)

    def call(each: Call) -> Call:
        arguments = {name: union(of) for name, of in each.arguments.items()}
        return Call(each.kind, arguments, union(each.result), renamed_slots(each.wire, renames))

    return Schema(
        {name: attribute(each) for name, each in schema.attributes.items()},
        {renames.get(tag, tag): cls(each) for tag, each in schema.classes.items()},
        {name: call(each) for name, each in schema.calls.items()},
        union(schema.events),
        union(schema.rejections),
    )
