"""Convert between `Defaults` and the items of a `MachineRecord`.

An attribute's default is recorded as the effects that would store it, which a reader without the code can
show. A field's default is one array of tokens, under the name that the record has for its class.

The default of something that is not in force may stem from a release that was rolled back. It counts only if
this code can read it, and it has the declared type.
"""

from contextlib import suppress
from itertools import chain
from typing import Any

from mosaik.encoding.records import RecordField
from mosaik.errors import CodecError
from mosaik.machines.machine.declarations.defaults import Defaults
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.declarations.state import DeclaredState, describe_mismatch
from mosaik.machines.machine.evaluation.effects import (
    CommandEffects,
    CommandStatus,
    decode_effects,
    encode_effects,
)
from mosaik.machines.machine.evaluation.transaction import UNSAVABLE, Transaction, Workspace
from mosaik.machines.machine.rows.store import Rows
from mosaik.machines.machine.views.access import Access
from mosaik.primitives.machine_record import (
    FIELD_DEFAULT,
    ROW_SCHEMA,
    MachineRecord,
    default_rows_of,
    recorded_defaults,
    revision_of,
)
from mosaik.state_machine.values.classes import Classes
from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.kinds import is_member
from mosaik.state_machine.values.stream import Reader, Writer, pack, unpack


def field_key(schema: RowSchema, cls: Any, field: RecordField) -> str:
    """Return the name under which a record holds a field's default."""
    return f"{schema.names[cls]}.{field.name}"


def encode_value(classes: Classes, value: Any) -> bytes:
    """Encode a field's default, or raise one of `UNSAVABLE`."""
    return pack([*chain.from_iterable(Writer(classes).tokens(value))])


def encode_attribute(workspace: Workspace, name: str) -> bytes:
    """Encode an attribute's default. Return no bytes if it is large, or cannot be saved."""
    with suppress(*UNSAVABLE):
        if changes := _open(workspace, Rows()).small_default(name):
            return encode_effects(CommandEffects(CommandStatus.SUCCEEDED, None, changes))
    return b""


def read_defaults(state: DeclaredState, record: MachineRecord) -> Defaults:
    """Return the defaults that bind this code while a record is in force."""
    schema, is_listed = state.schema_of(record), ROW_SCHEMA in dict(record.types)
    defaults = Defaults(former_names=schema.former_names(state.classes))
    if revision_of(record) is None:
        return defaults
    defaults = defaults._replace(fields=_read_fields(state, record, schema, is_listed))
    workspace = Workspace(state, defaults=defaults)
    attributes: dict[str, Any] = {}
    for name, encoded in default_rows_of(record).items():
        if name in state.attributes:
            rows = Rows()
            rows.apply(decode_effects(encoded).changes)
            with suppress(CodecError):  # The comparison names what this code lacks.
                value = copy_value(_open(workspace, rows).get(name))
                is_in_force = is_listed and name in schema.attributes
                if is_in_force or _has_type(value, state.attributes[name].of):
                    attributes[name] = value
    unrecorded = schema.attributes.intersection(state.attributes) - attributes.keys()
    own = state.default_fingerprints(record.version) if unrecorded and is_listed else {}
    recorded = {name: own.get(name) for name in unrecorded} | dict(record.defaults)
    lost = frozenset(name for name in unrecorded & own.keys() if recorded[name] != own[name])
    return defaults._replace(attributes=attributes, unrecorded=unrecorded, lost=lost)


def _read_fields(
    state: DeclaredState, record: MachineRecord, schema: RowSchema, is_listed: bool
) -> dict[tuple[Any, str], Any]:
    unread = recorded_defaults(record, FIELD_DEFAULT)
    values: dict[tuple[Any, str], Any] = {}
    classes = state.classes_for(schema, drops=1)

    def read(cls: Any, field: RecordField) -> None:
        if cls not in schema.names or not (
            encoded := unread.pop(field_key(schema, cls, field), b"")
        ):
            return
        with suppress(CodecError):
            value = Reader(classes).read(iter(unpack(encoded)))
            is_in_force = is_listed and field.name in schema.parts[cls]
            if is_in_force or _has_type(value, field.annotation):
                values[cls, field.name] = value

    def default_of(cls: Any, field: RecordField) -> Any:
        """A default may be a record that lacks a later field."""
        read(cls, field)
        return Defaults(fields=values).of_field(cls, field)

    classes.default_of = default_of
    for cls, field in chain(schema.fields(), schema.private_fields()):
        read(cls, field)
    return values


def _has_type(value: Any, of: Any) -> bool:
    """The codec alone would take a text for the member of an enum."""
    return is_member(value, of) and not describe_mismatch(of, value)


def _open(workspace: Workspace, rows: Rows) -> Transaction:
    return Transaction(workspace, Access(rows, workspace.codec, lambda: None, is_query=False))
