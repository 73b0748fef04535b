"""`History`: the names and values that earlier releases of a machine have used, and that stay reserved.

The stored state keeps the tag that a renamed class had in the earlier `Schema`. Clients, events and cached
results may hold what was removed. So no later code may give those names and values another meaning.
"""

from msgspec.structs import replace

from mosaik.encoding.stable_text import respelled
from mosaik.machines.schema.conversions import converts_returned
from mosaik.machines.schema.model import ClassKind, Role, Schema
from mosaik.machines.schema.node import Node
from mosaik.machines.schema.wire import DeletedParts


class History(Node, frozen=True):
    """The names and values that a group's earlier schemas have used, and that later code must not reuse.

    Only a group's log records them; a dumped schema file does not. See `Schema` for tags.

    Attributes:
        former_tags: The present tag of each renamed class, by each tag that the class had before.
        removed_classes: The names of the fields that each removed class had, by its tag.
        removed_members: The values of removed enum members, by the enum's tag and the member's name.
        retired_fields: The stored names of the fields that each class has lost, by its tag. Older clients
            still have them.
        has_converted: Whether earlier results or events may have a type that has since been converted.
        deleted_arguments: The `Retired()` arguments and fields of calls that the code has deleted; see
            `calls.retired`.
    """

    former_tags: dict[str, str] = {}
    removed_classes: dict[str, list[str]] = {}
    removed_members: dict[str, dict[str, str]] = {}
    retired_fields: dict[str, list[str]] = {}
    deleted_arguments: DeletedParts = {}
    has_converted: bool = False

    def __post_init__(self) -> None:
        for values in self.removed_members.values():
            values.update({name: respelled(each) for name, each in values.items()})

    def after(self, old: Schema, new: Schema) -> History:
        """Return this history plus what `new` removes from `old`. Apply any renames to `old` first."""
        classes, members = dict(self.removed_classes), dict(self.removed_members)
        before, after = (each.tags_with(Role.STORED | Role.RETURNED) for each in (old, new))
        for tag, cls in old.classes.items():
            if cls.kind is ClassKind.RECORD and tag in before:
                classes[tag] = sorted(cls.fields)
            values = {name: each.value for name, each in cls.members.items()}
            members[tag] = members.get(tag, {}) | values
        for tag, cls in new.classes.items():
            if tag in after:
                classes.pop(tag, None)
            known = members.get(tag, {})
            members[tag] = {name: known[name] for name in known if name not in cls.members}
        members = {tag: each for tag, each in members.items() if each}
        retired = {
            tag: sorted(
                {*self.retired_fields.get(tag, ()), *old.classes[tag].fields} - {*cls.fields}
            )
            for tag, cls in new.classes.items()
            if tag in old.classes and cls.kind in (ClassKind.RECORD, ClassKind.REJECTION)
        }
        retired = {tag: each for tag, each in retired.items() if each}
        return replace(
            self,
            removed_classes=classes,
            removed_members=members,
            retired_fields=retired,
            has_converted=self.has_converted or converts_returned(old, new),
        )
