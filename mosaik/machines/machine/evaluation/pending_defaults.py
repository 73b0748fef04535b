"""Track which defaults of newly added attributes and fields the stored state relies on during an upgrade.

This concerns only attributes and fields that the schema in force does not have yet.

Theory of operation
-------------------
During a rollout, a command stores ``Order(currency="EUR")`` by leaving the new field out, if "EUR" is its
recorded default. That default must then outlive a rollback. But a release that was rolled back before it ran
such a command should leave nothing behind.

So the effects of the first such command also store a row, the *usage flag* of that default. A flag that is
set needlessly is harmless: the default is merely kept. A flag's name includes no class, because the class may
be renamed during the rollout. A leader that lacks the default sets the flag at a sender's request; see
`mosaik.replica.apply.versions.defaults`.

Code whose type does not allow a flagged default is refused at its start. A node that already runs such code
must not stop, because a majority may run it too. That node leaves the default in the spec, and puts no new
schema in force. It fails each call whose attributes or arguments may depend on the default.
"""

from collections.abc import Iterable
from typing import Final

from mosaik.encoding.records import NEVER
from mosaik.machines.machine.declarations.defaults import Defaults
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.rows.store import DEFINE, DROP, VALUE, Change, Rows
from mosaik.machines.schema.model import ANY, Class, ClassKind, tag_of

_PREFIX: Final = "@default "
#: One flag for the defaults of all arguments, which timers, tasks and idempotency keys may leave out.
ARGUMENTS_FLAG: Final = _PREFIX + "arguments"


def attribute_flag(name: str) -> str:
    """Return the name of the usage flag which says that a command relied on a new attribute's default."""
    return f"{_PREFIX}attribute {name}"


def field_flag(name: str) -> str:
    """Return the name of the usage flag which says that a command relied on a new field's default.

    All new fields with this name share the flag, whatever their classes.
    """
    return f"{_PREFIX}field {name}"


def usage_flags_in(rows: Rows) -> frozenset[str]:
    """Return the names of the usage flags that are set in the state, for attributes, fields and arguments."""
    return frozenset(name for name in rows.heads if name.startswith(_PREFIX))


def usage_flags_by_attribute(schema: RowSchema) -> dict[str, set[str]]:
    """Map each attribute to the usage flags that a command sets when it uses the attribute.

    An attribute gets a flag if the log's schema still lacks it, and one for each such field that it may
    contain.
    """
    pending = [it for it in schema.fields() if not it.is_in_force and it.field.retired == NEVER]
    flags: dict[str, set[str]] = {}
    for name, attribute in schema.code.attributes.items():
        found = schema.code.reachable([attribute.type] if pending else [])
        tags = set(map(tag_of, found))
        flags[name] = {
            field_flag(each.field.stored_name)
            for each in pending
            if ANY in found or not tags.isdisjoint((each.tag, *schema.code.classes[each.tag].bases))
        }
        if name not in schema.stored.attributes and not attribute.retired:
            flags[name].add(attribute_flag(name))
    return {name: each for name, each in flags.items() if each}


def drop_unused(defaults: Defaults, schema: RowSchema, rows: Rows) -> Defaults:
    """Return `defaults` without those of new attributes and fields on which no command has relied.

    An attribute or field is new while the log's schema lacks it.
    """
    unused = {
        each.key
        for each in schema.fields()
        if not each.is_in_force and field_flag(each.field.stored_name) not in rows.heads
    }
    attributes = {
        name: default
        for name, default in defaults.attributes.items()
        if name in schema.stored.attributes or attribute_flag(name) in rows.heads
    }
    fields = {key: default for key, default in defaults.fields.items() if key not in unused}
    return defaults._replace(attributes=attributes, fields=fields)


def set_usage_flags(rows: Rows, flags: Iterable[str]) -> list[Change]:
    """Return the changes that store these `flags` in the state, except those that are stored already.

    Each says that a command has relied on the default of something new.
    """
    return [(DEFINE, flag, VALUE, None) for flag in sorted({*flags} - rows.heads.keys())]


def clear_usage_flags(
    rows: Rows, schema: RowSchema, *, has_pending_arguments: bool
) -> list[Change]:
    """Return the changes that delete the usage flags that are no longer needed.

    A flag keeps the default of a new attribute, field or argument from being replaced. It is needed only
    while the log records that default, but the log's schema lacks what it belongs to.
    """
    defaults, stored = schema.defaults, schema.stored
    needed = set(map(attribute_flag, defaults.attributes.keys() - stored.attributes.keys()))
    for tag, fields in defaults.fields.items():
        cls = schema.in_force.classes.get(tag, Class(ClassKind.RECORD))
        needed.update(map(field_flag, fields.keys() - {*cls.fields, *cls.private}))
    if has_pending_arguments:
        needed.add(ARGUMENTS_FLAG)
    return [(DROP, flag) for flag in sorted(usage_flags_in(rows) - needed)]
