"""List the differences between two schemas of a machine. `verdicts` says which of them are safe.

Theory of operation
-------------------
Attributes, fields and enum members are paired by their stored names. Classes are paired by their tags in the
`Schema`, or by `renames`. Whatever has no partner was added or removed. An encoded call names no class, so
the classes in its arguments are paired by their positions, and compared by their encoding (`wire`).

Where one release both removes and adds, the new thing may be the old one under another name, or something
else. The description cannot tell, so that is a kind of change of its own, which is refused.

Each change says in its roles whether the machine stores, receives or returns the changed type. A class that
is both stored and returned is compared once, and gets the stricter verdict.

Each comparison names the properties that it covers. A difference in any other is `Kind.UNKNOWN`, so a
property that the model gains is refused until it has a rule.
"""

from collections.abc import Iterable, Iterator, Mapping
from enum import Enum, auto
from typing import NamedTuple

from msgspec.structs import asdict

from mosaik.encoding.wire_type import EXTRA_KEY, TAG_FIELD
from mosaik.machines.schema.calls.tree import Layout, Pairs, Part, RecordNode, Tree, Trees
from mosaik.machines.schema.conversions import converted_positions, convertible, is_dict, is_table
from mosaik.machines.schema.equality import equality_changes, item_classes, key_classes
from mosaik.machines.schema.flags import pinned_flags, with_masked_flags
from mosaik.machines.schema.history import History
from mosaik.machines.schema.model import (
    NAMED,
    NO_ROLE,
    Alternative,
    Attribute,
    Class,
    ClassKind,
    EnumValue,
    Field,
    Member,
    Role,
    Schema,
    Type,
    spell,
    tag_of,
)
from mosaik.machines.schema.node import Node
from mosaik.machines.schema.renames import find_renames, renamed_history, renamed_schema
from mosaik.machines.schema.subtyping import uncovered
from mosaik.primitives.call_names import TASK_PREFIX, describe_call


class Kind(Enum):
    """The kinds of schema changes. The module `verdicts` says for each whether it is safe to deploy."""

    ADDED = auto()
    FIELD_ADDED = auto()
    EXTRA_DECLARED = auto()
    REQUIRED_KEY_ADDED = auto()
    RENAMED = auto()
    CLASS_RENAMED = auto()
    RETIRED = auto()
    RETIRED_TOO_EARLY = auto()
    RETIRED_IN_SET = auto()
    REMOVED = auto()
    REQUIRED_KEY_REMOVED = auto()
    ATTRIBUTE_REMOVED = auto()
    UNMARKED = auto()
    KEY_REPLACED = auto()
    PRIVATE_REPLACED = auto()
    WIDENED = auto()
    NARROWED = auto()
    CONVERTED = auto()
    RETYPED = auto()
    NO_UNION = auto()
    CLASS_REPLACED = auto()
    ENUM_VALUES = auto()
    KIND_CHANGED = auto()
    KEY_ORDER = auto()
    KEY_EQUALITY = auto()
    ROOM_ADDED = auto()
    ROOM_REMOVED = auto()
    MEMBER_REPLACED = auto()
    ENUM_REPLACED = auto()
    VALUE_CHANGED = auto()
    FLAG_PINNED = auto()
    VALUE_RESERVED = auto()
    TAG_RESERVED = auto()
    FIELD_RESERVED = auto()
    OPTIONS_CHANGED = auto()
    INDEX_ADDED = auto()
    INDEX_REMOVED = auto()
    INDEX_CHANGED = auto()
    INDEX_MISUSED = auto()
    UNKNOWN = auto()
    # These occur only in calls.
    CALL_ADDED = auto()
    CALL_REMOVED = auto()
    TASK_REMOVED = auto()
    MODEL_CHANGED = auto()
    EXTRA_REMOVED = auto()
    MOVED = auto()
    KEY_MOVED = auto()
    PRESENCE_CHANGED = auto()
    VALUES_REPLACED = auto()
    TAG_REMOVED = auto()
    TEXT_LABELLED = auto()
    RETIRED_DELETED = auto()
    RETIRED_DISPLACED = auto()
    RETIRED_DEFAULT_CHANGED = auto()
    RETIRED_RETYPED = auto()
    OMISSION_ENDED = auto()
    OMISSION_ADDED = auto()
    OMISSION_LOST = auto()
    OMITTED_DEFAULT_CHANGED = auto()


class Change(NamedTuple):
    """One difference between two schemas, before it is judged safe or unsafe.

    Attributes:
        subject: What has changed, in the words of the code, such as "field Order.note".
        field: The stored name of the class that has changed, and for `Kind.FIELD_ADDED` the field's stored
            name. For a change within an argument, the first is empty and the second is a path.
        call: The name of the command, query or task that has changed, or "" for a change of a class.
        hint: Text for the advice to the developer that depends on this change.
        roles: How the machine uses what has changed: stored, sent or returned.
        is_sent: Whether it is within a class that commands take too, which limits what can be advised.
    """

    kind: Kind
    subject: str
    old: str = ""
    new: str = ""
    field: tuple[str, str] = ("", "")
    roles: Role = Role.STORED
    is_sent: bool = False
    call: str = ""
    hint: str = ""


def compare(machine: str, old: Schema, new: Schema, history: History, version: int) -> list[Change]:
    """Return the changes from `old`, the group's schema at machine `version`, to the code's schema `new`."""
    renames = find_renames(old, new, history)
    changes = [
        Change(Kind.CLASS_RENAMED, f"class {tag}", tag, to, roles=old.roles[tag] & NAMED)
        for tag, to in renames.items()
    ]
    old, history = renamed_schema(old, renames), renamed_history(history, renames)
    pinned = pinned_flags(old) & pinned_flags(new)
    old, new = with_masked_flags(old, pinned), with_masked_flags(new, pinned)
    return [*changes, *_Comparison(machine, old, new, history, version).changes()]


class _Comparison:
    def __init__(
        self, machine: str, old: Schema, new: Schema, history: History, version: int
    ) -> None:
        self._machine = machine
        self._prefix = f"{machine}." if machine else ""
        self._old = old
        self._new = new
        self._live = new.without_retired()
        self._history = history
        self._version = version

    def changes(self) -> Iterator[Change]:
        old, new = self._old, self._new
        covered = "attributes", "classes", "calls", "events", "rejections"
        yield from _unknown("the machine", old, new, *covered)
        yield from self._attributes()
        for tag in sorted(old.classes.keys() | new.classes.keys()):
            yield from (each._replace(field=(tag, each.field[1])) for each in self._tagged(tag))
        yield from self._results()
        if (old.calls, old.forms) != (new.calls, new.forms):
            before, after = Trees(old, self._history.deleted_arguments), Trees(new)
            yield from _Arguments(self._machine, before.commands, Role.SENT).changes(after.commands)
            yield from _Arguments(self._machine, before.queries, Role.QUERY_SENT).changes(
                after.queries
            )

    def _tagged(self, tag: str) -> Iterator[Change]:
        """Yield the changes to the class that is stored under the name `tag`. Either schema may lack it."""
        old, new = self._old.classes.get(tag), self._new.classes.get(tag)
        before, after = (each.roles.get(tag, NO_ROLE) for each in (self._old, self._new))
        kept, gained = before & after & NAMED, self._live.roles.get(tag, NO_ROLE) & ~before & NAMED
        if old is not None and new is not None and kept:
            is_sent = Role.SENT in before & after
            for change in self._class(tag, old, new, kept):
                yield change._replace(roles=kept, is_sent=is_sent)
        if old is not None and new is not None and before & after:
            for subject, one, other in equality_changes(tag, self._old, self._live):
                yield Change(Kind.KEY_EQUALITY, subject, one, other, roles=before & after)
        if Role.STORED in before & ~after:
            yield Change(Kind.REMOVED, f"class {self._old.label(tag)}")
        if new is not None and gained:
            added = self._added_class(tag, new)._replace(roles=gained)
            if Role.STORED in gained or added.kind is Kind.TAG_RESERVED:
                yield added
        if new is not None and new.kind in (ClassKind.ENUM, ClassKind.FLAG):
            members = {} if old is None else old.members
            yield from self._members(tag, members, new.members, before or after, kept)

    def _results(self) -> Iterator[Change]:
        old, new = self._old, self._new
        for name in sorted(old.calls.keys() & new.calls.keys()):
            before, after = old.calls[name], new.calls[name]
            if before.kind is after.kind:
                call = describe_call(after.kind, self._machine, name)
                yield from _unknown(call, before, after, "arguments", "result", "wire")
                role = Role.QUERY_RETURNED if after.is_query else Role.RETURNED
                where = f"the result of {call}"
                for change in self._type(where, before.result, after.result, role):
                    yield change._replace(roles=role, call=name)
        for name, earlier, later in (
            ("the events", old.events, new.events),
            ("the rejections", old.rejections, new.rejections),
        ):
            yield from _with_roles(Role.RETURNED, self._type(name, earlier, later, Role.RETURNED))

    def _name(self, name: str, attribute: Attribute) -> str:
        noun = "attribute" if attribute.index is None else "index"
        return f"{noun} {self._prefix}{attribute.label or name}"

    def _attributes(self) -> Iterator[Change]:
        old, new = self._old.attributes, self._new.attributes
        added = sorted(self._live.attributes.keys() - old.keys())
        may_be_renamed = any(new[name].index is None for name in added)
        for name, before in old.items():
            if name in new:
                yield from self._attribute(name, before, new[name])
            elif before.index is not None:
                yield Change(Kind.INDEX_REMOVED, self._name(name, before))
            else:
                kind = Kind.UNMARKED if may_be_renamed else Kind.ATTRIBUTE_REMOVED
                yield Change(kind, self._name(name, before), name, _retiring_line(name, before))
        for name in added:
            kind = Kind.ADDED if new[name].index is None else Kind.INDEX_ADDED
            yield Change(kind, self._name(name, new[name]))

    def _attribute(self, name: str, old: Attribute, new: Attribute) -> Iterator[Change]:
        subject = self._name(name, old)
        yield from _unknown(subject, old, new, "type", "label", "retired", "index", "options")
        yield from self._marks(subject, name, old, new)
        if old.index != new.index:
            kind = Kind.INDEX_MISUSED
            if old.index is not None and new.index is not None:
                kind = Kind.NARROWED if new.index.is_unique else Kind.INDEX_CHANGED
            plain = "a plain attribute"
            yield Change(kind, subject, str(old.index or plain), str(new.index or plain))
        elif old.index is None:  # The types of an index follow from those of its source.
            path = self._prefix + (new.label or name)
            yield from self._type(path, old.type, new.type, field_roles=Role.STORED)
        if new.options is not None and old.options != new.options:
            before, after = old.options.maxlen if old.options else None, new.options.maxlen
            may_drop = after is not None and (before is None or after < before)
            kind = Kind.NARROWED if may_drop else Kind.OPTIONS_CHANGED
            yield Change(kind, subject, str(old.options or "its default"), str(new.options))

    def _marks(self, subject: str, name: str, old: Field, new: Field) -> Iterator[Change]:
        if old.label != new.label:
            yield Change(Kind.RENAMED, subject, new=new.label or name)
        if new.retired:
            is_early = new.retired_by <= self._version
            yield Change(Kind.RETIRED_TOO_EARLY if is_early else Kind.RETIRED, subject)

    def _type(
        self,
        path: str,
        old: Type,
        new: Type,
        roles: Role = Role.STORED,
        *,
        field_roles: Role = NO_ROLE,
    ) -> Iterator[Change]:
        """Yield the changes from the old to the new type of the attribute, field or result at `path`.

        If the developer could replace that field or attribute with a new one, `field_roles` tells whether the
        machine stores, receives or returns it. That decides which fix is suggested.
        """
        roles = Role.STORED if Role.STORED in roles else NAMED
        for where, before, after in converted_positions(old, new, path) if old != new else ():
            subject = f"the type of {where}"
            lost = uncovered(before, after)
            fresh = [each for each in after if self._is_new(tag_of(each), roles)]
            # `Any` cannot have held a class that was not declared.
            gained = [each for each in after if uncovered((each,), before) or each in fresh]
            if sources := convertible(lost, after, self._new):
                targets = [each for each in after if convertible(sources, (each,), self._new)]
                named = (each for each in targets if not isinstance(each, EnumValue))
                yield Change(Kind.CONVERTED, subject, spell(sources), spell(named))
                lost = [each for each in lost if each not in sources]
                gained = [each for each in gained if each not in targets]
            if self._changes_enum_values(before, after):
                yield Change(Kind.ENUM_VALUES, subject)
            elif lost and gained:
                gone = sorted(set(map(tag_of, lost)) - {"", *self._new.tags_with(roles)})
                if gone and fresh:
                    yield Change(Kind.CLASS_REPLACED, subject, gone[0], spell(gained))
                elif field_roles and (Role.SENT in field_roles or self._has_no_union(lost, gained)):
                    yield Change(Kind.NO_UNION, subject, spell(lost), spell(gained))
                else:
                    yield Change(Kind.RETYPED, subject, spell(lost), spell(gained))
            elif lost:
                yield Change(Kind.REMOVED, f"{spell(lost)} in {subject}")
            elif gained:
                yield Change(Kind.WIDENED, subject, new=spell(gained))

    def _has_no_union(self, lost: list[Alternative], gained: list[Alternative]) -> bool:
        """Return True if a type change cannot be made through an interim release that declares ``Old | New``.

        An index or a backfill (a gradual update of the stored rows) does not accept a union of containers,
        and a key cannot be a union of two enums.
        """
        sides = (self._old, lost), (self._new, gained)
        has_enums = all(
            any(schema.classes[tag].members for tag in filter(None, map(tag_of, side)))
            for schema, side in sides
        )
        return has_enums or any(is_dict(each) or is_table(each) for each in lost)

    def _is_new(self, tag: str, roles: Role) -> bool:
        cls = self._new.classes.get(tag)
        is_named = cls is not None and cls.kind is not ClassKind.TYPED_DICT
        return is_named and not self._old.roles.get(tag, NO_ROLE) & roles

    def _changes_enum_values(self, old: Type, new: Type) -> bool:
        """Return True if toggling Pydantic's ``use_enum_values`` would break comparisons with old values.

        An earlier enum member would be read where the code expects its plain value, or the reverse.
        """
        for tag in set(map(tag_of, old)) & set(map(tag_of, new)) & self._new.classes.keys():
            had_values, has_values = EnumValue(tag) in old, EnumValue(tag) in new
            if had_values != has_values and (had_values or not self._new.classes[tag].scalar):
                return True
        return False

    def _added_class(self, tag: str, cls: Class) -> Change:
        history, subject = self._history, f"class {self._new.label(tag)}"
        is_another = not cls.fields.keys() >= set(history.removed_classes.get(tag, ()))
        is_reserved = is_another or tag in history.former_tags
        return Change(Kind.TAG_RESERVED if is_reserved else Kind.ADDED, subject, tag)

    def _class(self, tag: str, old: Class, new: Class, roles: Role) -> Iterator[Change]:
        subject = f"class {self._old.label(tag)}"
        if old.kind is not new.kind:
            yield Change(Kind.KIND_CHANGED, subject, old.kind, new.kind)
            return
        covered = "label", "fields", "members", "scalar", "bases", "has_room", "private"
        # A model that stops taking extra fields keeps the stored ones.
        yield from _unknown(
            subject, old, new, *covered, "has_extra", "is_secret", "equality", "wire"
        )
        if old.label != new.label:
            yield Change(Kind.RENAMED, subject, new=self._new.label(tag))
        if old.members and old.scalar != new.scalar and tag in key_classes(self._old):
            yield Change(Kind.KEY_ORDER, subject, old.scalar or "Enum", new.scalar or "Enum")
        else:
            for base in sorted({old.scalar, *old.bases} - {"", new.scalar, *new.bases}):
                yield Change(Kind.REMOVED, f"the base {base} of {subject}")
        if old.has_room != new.has_room:
            yield Change(Kind.ROOM_ADDED if new.has_room else Kind.ROOM_REMOVED, subject)
        added = sorted(set(new.private) - {*old.private, *old.fields})
        for name in sorted(set(old.private) - {*new.private, *new.fields}) if added else ():
            private = f"private attribute {self._old.label(tag, name)}"
            yield Change(Kind.PRIVATE_REPLACED, private, name, added[0])
        for name in added:
            private = f"private attribute {self._new.label(tag, name)}"
            yield Change(Kind.FIELD_ADDED, private, new=name, field=(tag, name))
        yield from self._fields(tag, old, new, roles)

    def _fields(self, tag: str, old: Class, new: Class, roles: Role) -> Iterator[Change]:
        is_typed_dict = new.kind is ClassKind.TYPED_DICT
        added = [name for name, it in new.fields.items() if not (name in old.fields or it.retired)]
        for name, before in old.fields.items():
            subject = f"field {self._old.label(tag, name)}"
            if (after := new.fields.get(name)) is not None:
                yield from self._field(subject, name, before, after)
                if after.retired and tag in item_classes(self._old) & item_classes(self._live):
                    yield Change(Kind.RETIRED_IN_SET, subject)
                path, own = (
                    self._new.label(tag, name),
                    NO_ROLE if is_typed_dict else self._old.roles[tag],
                )
                yield from self._type(path, before.type, after.type, roles, field_roles=own)
            elif is_typed_dict:
                kind = Kind.REMOVED if before.is_optional else Kind.REQUIRED_KEY_REMOVED
                yield Change(Kind.KEY_REPLACED if added else kind, subject, name)
            else:
                yield Change(Kind.UNMARKED, subject, name, _retiring_line(name, before))
        for name in added:
            subject, after = f"field {self._new.label(tag, name)}", new.fields[name]
            if is_typed_dict:
                kind = Kind.ADDED if after.is_optional else Kind.REQUIRED_KEY_ADDED
                yield Change(kind, subject, new=name)
                continue
            may_be_returned = Role.RETURNED in roles or self._old.returns_any
            if may_be_returned and name in self._history.retired_fields.get(tag, ()):
                yield Change(Kind.FIELD_RESERVED, subject, name, after.label or name)
                continue
            yield Change(Kind.FIELD_ADDED, subject, new=after.label or name, field=(tag, name))
            if old.has_extra:
                yield Change(Kind.EXTRA_DECLARED, subject, new=spell(after.type))

    def _field(self, subject: str, name: str, old: Field, new: Field) -> Iterator[Change]:
        covered = "type", "label", "retired", "is_optional", "is_compared", "is_excluded"
        yield from _unknown(subject, old, new, *covered)
        yield from self._marks(subject, name, old, new)
        if old.is_optional and not new.is_optional:
            yield Change(Kind.NARROWED, subject, "optional", "required")
        elif new.is_optional and not old.is_optional:
            yield Change(Kind.WIDENED, subject, new="NotRequired")

    def _members(
        self,
        tag: str,
        old: Mapping[str, Member],
        new: Mapping[str, Member],
        roles: Role,
        named: Role,
    ) -> Iterator[Change]:
        """Yield the changes between the old and the new members of an enum.

        `roles` says where the machine uses the enum: in its state, in arguments or in results. In all of
        them, a member's value must keep its meaning. `named` says in which of them the member's name is
        encoded, so that the name must keep its meaning too.
        """
        reserved = self._history.removed_members.get(tag, {})
        known = reserved | {name: each.value for name, each in old.items()}
        for name in sorted(known.keys() & new.keys()):
            subject = f"member {self._old.label(tag, name)}"
            if known[name] != new[name].value:
                before, after = (each or "an object" for each in (known[name], new[name].value))
                is_flag = self._new.classes[tag].kind is ClassKind.FLAG
                is_pinned = is_flag and before.startswith("-") != after.startswith("-")
                kind = Kind.FLAG_PINNED if is_pinned else Kind.VALUE_CHANGED
                yield Change(kind, subject, before, after, roles=roles)
            elif name in old and old[name].label != new[name].label:
                yield Change(Kind.RENAMED, subject, new=new[name].label or name, roles=roles)
        # An alias of a member that stays may come and go.
        kept = {new[name].value for name in old.keys() & new.keys()} - {""}
        removed = [name for name in old if name not in new and old[name].value not in kept]
        added = [name for name in new if name not in old and new[name].value not in kept]
        for name in removed:
            subject = f"member {self._old.label(tag, name)}"
            alike = [each for each in added if new[each].value == old[name].value]
            if alike:
                yield Change(Kind.MEMBER_REPLACED, subject, name, alike[0], roles=roles)
            elif added and named:
                yield Change(Kind.MEMBER_REPLACED, subject, name, added[0], roles=named)
            elif named:
                yield Change(Kind.REMOVED, subject, roles=named)
        holders = {value: name for name, value in reserved.items() if value}
        for name in added:
            subject = f"member {self._new.label(tag, name)}"
            if name not in reserved and new[name].value in holders:
                yield Change(
                    Kind.VALUE_RESERVED, subject, holders[new[name].value], name, roles=roles
                )
            elif named:
                yield Change(Kind.ADDED, subject, roles=named)


class _Arguments:
    """Finds the changes to the arguments of commands and tasks, or of queries, between two releases."""

    def __init__(self, machine: str, old: Tree, role: Role) -> None:
        self._machine = machine
        self._old = old
        self._role = role

    def changes(self, new: Tree) -> Iterator[Change]:
        kind = "command" if self._role is Role.SENT else "query"
        for name in sorted(self._old.calls.keys() ^ new.calls.keys()):
            removed = Kind.TASK_REMOVED if name.startswith(TASK_PREFIX) else Kind.CALL_REMOVED
            subject = describe_call(kind, self._machine, name)
            what = Kind.CALL_ADDED if name in new.calls else removed
            yield Change(what, subject, roles=self._role, call=name)
        pairs = Pairs(self._old, new)
        for records in pairs.records:
            yield from self._record(*records)
        for parts in pairs.parts:
            yield from self._omission(*parts)
            yield from self._retirement(*parts)
            yield from self._type(*parts)
            yield from self._meanings(*parts)

    def _change(self, kind: Kind, part: Part, old: str = "", new: str = "") -> Change:
        subject = f"{part.noun} {part.describe(self._machine)}"
        return Change(kind, subject, old, new, ("", part.path), self._role, call=part.call)

    def _record(self, old: RecordNode, new: RecordNode) -> Iterator[Change]:
        if old.is_model != new.is_model:
            is_task = new.path.startswith(TASK_PREFIX)
            path = ".".join(filter(None, ("" if is_task else self._machine, new.path)))
            subject = f"the class at {path.removeprefix(TASK_PREFIX)}"
            became = "became" if new.is_model else "is no longer"
            yield Change(Kind.MODEL_CHANGED, subject, new=became, roles=self._role)
        keys = {part.slot.name or key: key for key, part in new.fields.items()}
        for key, part in old.fields.items():
            # The key may pass to a field with a new name, but not from one field that stays to another.
            if key in new.fields and keys.get(name := part.slot.name or key, key) != key:
                yield self._change(Kind.KEY_MOVED, part, name, keys[name])._replace(hint=key)
        positions = [each.position for each in new.fields.values()]
        for key, part in old.fields.items():
            # A client may be so old that it has never seen the mark.
            if key in new.fields or (
                key in self._old.deleted.get(new.path, ()) and not part.retired
            ):
                continue
            if key == EXTRA_KEY:
                yield self._change(Kind.EXTRA_REMOVED, part)
            elif part.retired is None:
                yield self._change(Kind.UNMARKED, part, key)
            elif new.layout.is_array and part.position in positions:
                yield self._change(Kind.RETIRED_DISPLACED, part, key)
            elif part.deleted is None:
                yield self._change(Kind.RETIRED_DELETED, part)
        for key, part in new.fields.items():
            if key not in old.fields:
                has_own_default = part.slot.is_optional or part.default or part.retired
                yield self._change(
                    Kind.ADDED if has_own_default else Kind.FIELD_ADDED, part, new=key
                )

    def _retirement(self, old: Part, new: Part) -> Iterator[Change]:
        if old.retired and new.retired:
            if old.retired.default != new.retired.default:
                yield self._change(Kind.RETIRED_DEFAULT_CHANGED, new)
        elif old.retired or new.retired:
            yield self._change(Kind.RETIRED if new.retired else Kind.ADDED, new)

    def _omission(self, old: Part, new: Part) -> Iterator[Change]:
        """Yield changes to an argument's or field's position, and to whether a call may leave it out."""
        before, after = old.slot, new.slot
        if before.position != after.position:
            yield self._change(Kind.MOVED, new)
        if before.is_optional != after.is_optional:
            became = "optional" if after.is_optional else "required"
            yield self._change(Kind.PRESENCE_CHANGED, new, new=became)
        if (before.since, before.default) == (after.since, after.default):
            return
        marks = [
            f"Since({it.since})" if it.since > 1 else "omit_defaults" for it in (before, after)
        ]
        if old.omitted and not after.default:
            yield self._change(Kind.OMISSION_ENDED, new, *marks)
        elif not before.default:
            yield self._change(Kind.OMISSION_ADDED, new, *marks)
        elif before.since != after.since or not after.default:
            yield self._change(Kind.OMISSION_LOST, new, *marks)
        else:
            removal = f"Remove {marks[0]}, after which the default is free to change"
            remedy = removal if old.omitted else "Restore the default"
            yield self._change(Kind.OMITTED_DEFAULT_CHANGED, new)._replace(hint=remedy)

    def _type(self, old: Part, new: Part) -> Iterator[Change]:
        lost, gained = new.lacks(old), old.lacks(new)
        if (lost and gained) or not old.is_encoded_like(new):
            was, now = (" | ".join(sorted(each.members)) for each in (old, new))
            change = self._change(_kind_of_retyping(old, new), new, was, now)
            tags = (f'`__tag__ = "{it.tag}"`' for it in old.records if it.tag_field == TAG_FIELD)
            yield change._replace(hint=" or ".join(tags))
        elif lost:
            names = (
                {"null": "None", "str": "any str", "int": "any int"}.get(it, it) for it in lost
            )
            yield self._change(Kind.NARROWED, new, ", ".join(names))
        else:
            for each in gained:
                what = "None in the type" if each == "null" else f"member {each}"
                yield self._change(Kind.WIDENED, new, new=what)

    def _meanings(self, old: Part, new: Part) -> Iterator[Change]:
        """Yield a change if an argument's enum was replaced, so that an encoded value means another member.

        `_Comparison._members` handles an enum that both schemas have.
        """
        for label in sorted(old.meanings.keys() & new.meanings.keys()):
            before, after = old.meanings[label], new.meanings[label]
            if before.tag != after.tag and {*before.names}.isdisjoint(after.names):
                names = (f"{it.tag.rpartition(':')[2]}.{it.names[0]}" for it in (before, after))
                yield self._change(Kind.ENUM_REPLACED, new, *names)
                return


def _kind_of_retyping(old: Part, new: Part) -> Kind:
    if old.retired:
        return Kind.RETIRED_RETYPED
    if Layout() in new.records and any(each.tag_field == TAG_FIELD for each in old.records):
        return Kind.TAG_REMOVED
    if old.is_decided_by_value(new):
        return Kind.VALUES_REPLACED
    is_labelled = old.labels - {"null"} == {"str"} and not old.is_encoded_like(new)
    return Kind.TEXT_LABELLED if is_labelled else Kind.RETYPED


def _with_roles(roles: Role, changes: Iterable[Change]) -> Iterator[Change]:
    return (each._replace(roles=roles) for each in changes)


def _retiring_line(name: str, field: Field) -> str:
    return f"{name}: Annotated[{spell(field.type)}, Retired()] = DEFAULT"


def _unknown(subject: str, old: Node, new: Node, *covered: str) -> Iterator[Change]:
    before, after = asdict(old), asdict(new)
    for name in sorted(before.keys() - covered):
        if before[name] != after[name]:
            yield Change(Kind.UNKNOWN, f"{name} of {subject}", str(before[name]), str(after[name]))
