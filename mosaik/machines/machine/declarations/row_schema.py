"""`RowSchema`: the schema of the stored state as the log records it, beside the schema of this node's code.

Theory of operation
-------------------
The rows always fit the schema in force, which all members had when it was recorded. During a rollout, this
code may differ from it in both directions:

* A command may not store what only this code declares. A new field is left out of its row while it has its
  default.
* A call may not read what only the spec allows. Code that lacks a field is refused, so no field is lost.
* A renamed class is written under its recorded tag, and read under every tag that it has had.

Only code whose version equals the spec's can record the spec's schema, because later code need not mark its
additions with `Since`. If a spec has no schema, the marks in this code are used to derive one, until a leader
with code of that version records it.
"""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from msgspec.structs import replace

from mosaik.encoding.records import RecordField, fields_of, private_fields_of
from mosaik.machines.schema.contents import EncodedDefaults, SpecContents
from mosaik.machines.schema.history import History
from mosaik.machines.schema.model import ClassKind, Schema
from mosaik.machines.schema.renames import (
    find_renames,
    renamed_history,
    renamed_keys,
    renamed_schema,
)


class StoredField(NamedTuple):
    """A field or private attribute that this code declares on a class which may be stored in the state.

    `tag` is the class's name in the schema. `is_in_force` tells whether the schema that the log records has
    the field too.
    """

    cls: Any
    tag: str
    field: RecordField
    is_in_force: bool

    @property
    def key(self) -> tuple[Any, str]:
        """The field's key in `Defaults.fields`."""
        return self.cls, self.field.name


class RowSchema(NamedTuple):
    """The group's current schema from the log beside this code's schema. They differ during an upgrade.

    Both refer to each class by the tag that it has in this code's `Schema`.

    Attributes:
        stored: What the rows may hold.
        code: What this code declares, including what it retires.
        tags: The tag of each class of this code.
        recorded_tags: For each class that this code has renamed, maps its new tag to its tag in the spec.
        in_force: The whole schema in force, with the calls and their classes. `stored` is the part
            of it that describes the state.
    """

    version: int
    stored: Schema
    code: Schema
    tags: Mapping[Any, str]
    recorded_tags: Mapping[str, str]
    history: History
    defaults: EncodedDefaults
    in_force: Schema

    def fields(self) -> Iterator[StoredField]:
        """Yield this code's fields and private attributes of each dataclass-like class in the state."""
        for cls, tag in self.tags.items():
            if tag in self.stored.classes and self.code.classes[tag].kind is ClassKind.RECORD:
                known = {*self.stored.classes[tag].fields, *self.stored.classes[tag].private}
                for field in (*fields_of(cls), *private_fields_of(cls)):
                    yield StoredField(cls, tag, field, field.stored_name in known)

    def with_stored(self, version: int, stored: Schema) -> RowSchema:
        """Return a copy which assumes that the state is stored with the schema `stored` at `version`.

        A migration passes the schema that this code's `Since` and `Retired` annotations give for that
        version.
        """
        return self._replace(version=version, stored=stored, recorded_tags={})


def bind(
    recorded: SpecContents,
    version: int,
    in_force: Schema,
    code: Schema,
    tags: Mapping[Any, str],
) -> RowSchema:
    """Combine the log's schema `in_force` and this code's schema `code` into a `RowSchema`.

    The classes that this code has renamed are detected, and get their new names in both schemas.
    """
    renames = find_renames(in_force, code, recorded.history)
    in_force, code = renamed_schema(in_force, renames), code.state
    return RowSchema(
        version,
        in_force.state,
        code,
        {cls: tag for cls, tag in tags.items() if tag in code.classes},
        {new: old for old, new in renames.items()},
        renamed_history(recorded.history, renames),
        replace(recorded.defaults, fields=renamed_keys(recorded.defaults.fields, renames)),
        in_force,
    )
