"""Encode the defaults of attributes and fields for the log (`EncodedDefaults`), and decode them (`Defaults`).

The log may record a default for an attribute or field that the schema in force lacks. It may come from a
release that was rolled back. If this code declares the same name with another type or container, the recorded
default is *contradicted*: it belongs to a different attribute or field, and is ignored. That is an error only
if a command has relied on the default, which its usage flag records.

There is one exception. If this code's own default violates the type in the same way, as in
``note: str = None``, this code may have recorded the default, so it is used.
"""

from contextlib import suppress
from itertools import chain
from typing import Any

from mosaik.encoding.records import NEVER, UNVERSIONED, RecordField, retired_of
from mosaik.errors import CodecError
from mosaik.machines.machine.checks.difference import Difference
from mosaik.machines.machine.checks.misfits import Misfit
from mosaik.machines.machine.declarations.defaults import OF_CODE, Defaults
from mosaik.machines.machine.declarations.describe import options_of
from mosaik.machines.machine.declarations.row_schema import RowSchema, StoredField
from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.evaluation.effects import (
    CommandEffects,
    CommandStatus,
    decode_effects,
    encode_effects,
)
from mosaik.machines.machine.evaluation.pending_defaults import attribute_flag, field_flag
from mosaik.machines.machine.evaluation.transaction import UNSAVABLE, Transaction
from mosaik.machines.machine.evaluation.workspace import Workspace
from mosaik.machines.machine.rows.store import Rows
from mosaik.machines.machine.views.access import Access
from mosaik.state_machine.protocol.schema_change import SchemaChange, needs_mark
from mosaik.state_machine.values.classes import Classes
from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.stream import Reader, Writer, pack, unpack


def encode_value(classes: Classes, value: Any) -> bytes:
    """Encode a field's default, or raise one of `UNSAVABLE`."""
    return pack([*chain.from_iterable(Writer(classes).tokens(value))])


def encode_attribute(workspace: Workspace, name: str) -> bytes:
    """Encode an attribute's default for the log. Return empty bytes if it is large or cannot be saved."""
    with suppress(*UNSAVABLE):
        if changes := _open(workspace, Rows()).small_default(name):
            return encode_effects(CommandEffects(CommandStatus.SUCCEEDED, None, changes))
    return b""


def decode_attribute(encoded: bytes) -> Rows:
    """Decode an attribute's default from the log into a `Rows` object that stores only that attribute."""
    rows = Rows()
    rows.apply(decode_effects(encoded).changes)
    return rows


def read_defaults(state: DeclaredState, schema: RowSchema) -> Defaults:
    """Decode the defaults that the log records with a schema. They override those in this code."""
    return _DefaultsReader(state, schema).read()


class _DefaultsReader:
    def __init__(self, state: DeclaredState, schema: RowSchema) -> None:
        self._state = state
        self._schema = schema
        former = schema.history.former_tags
        #: The type checks for defaults: under True for attributes and fields in force, under False for
        #: others.
        self._checks = {
            True: Difference(schema.stored, schema.code, former),
            False: Difference(None, schema.code, former),
        }
        self._unread = {each.key: each for each in schema.fields()}
        self._attributes: dict[str, Any] = {}
        self._fields: dict[tuple[Any, str], Any] = {}
        self._unfit: set[object] = set()
        self._contradicted: dict[object, tuple[str, SchemaChange]] = {}
        self._defaults = Defaults(self._attributes, self._fields, self._unfit, self._contradicted)
        self._classes = state.classes_for(schema)
        self._classes.default_of = self._default_of

    def read(self) -> Defaults:
        for key in list(self._unread):
            self._read_field(key)
        workspace = Workspace(self._state, self._schema, self._defaults)
        for name in sorted(self._schema.defaults.attributes.keys() & self._state.attributes.keys()):
            self._read_attribute(workspace, name)
        return self._defaults

    def _default_of(self, cls: Any, field: RecordField) -> Any:
        """Return a field's recorded default, and decode it first if necessary.

        Decoding is on demand because another default may be an object that omits this field.
        """
        self._read_field((cls, field.name))
        return self._defaults.of_field(cls, field)

    def _is_gone(self, retired: int) -> bool:
        """Return True if data marked `Retired(retired)` is already deleted, so no migration will read it."""
        return retired == UNVERSIONED or retired <= self._schema.version

    def _read_field(self, key: tuple[Any, str]) -> None:
        if (each := self._unread.pop(key, None)) is None:
            return
        name = each.field.stored_name
        if not (encoded := self._schema.defaults.fields.get(each.tag, {}).get(name)):
            return
        misfit = self._checks[each.is_in_force].find_in_default(each.tag, name, encoded)
        if misfit and not each.is_in_force and each.field.retired == NEVER:
            if misfit == self._own_field_misfit(each):
                misfit = None
            else:
                label = self._schema.code.label(each.tag, name)
                self._contradicted[key] = field_flag(name), _contradiction(label, name)
        if each.is_in_force or not (misfit or self._is_gone(each.field.retired)):
            with suppress(CodecError):
                self._fields[key] = Reader(self._classes).read(iter(unpack(encoded)))
        if each.is_in_force and (misfit or key not in self._fields):
            self._unfit.add(key)

    def _own_field_misfit(self, each: StoredField) -> Misfit | None:
        try:
            own = encode_value(
                self._state.classes_for(None), copy_value(each.field.fixed_default())
            )
        except UNSAVABLE:
            return None
        return self._checks[False].find_in_default(each.tag, each.field.stored_name, own)

    def _read_attribute(self, workspace: Workspace, name: str) -> None:
        rows = decode_attribute(self._schema.defaults.attributes[name])
        is_in_force = name in self._schema.stored.attributes
        misfit = self._checks[is_in_force].find_in_rows(name, rows, lambda: None)
        attribute = self._state.attributes[name]
        is_gone = self._is_gone(retired_of(attribute.of))
        is_pending = not is_in_force and retired_of(attribute.of) == NEVER
        if misfit and is_pending and misfit[0] == self._own_attribute_misfit(name):
            misfit = None
        differs = bool(misfit)
        if is_in_force or not (misfit or is_gone):
            with suppress(CodecError):
                default = copy_value(_open(workspace, rows).get(name))
                if is_in_force or not self._has_other_options(name, default):
                    self._attributes[name] = default
                else:
                    differs = default != attribute.default
        if is_pending and differs:
            self._contradicted[name] = attribute_flag(name), _contradiction(attribute.where, name)
        if is_in_force and (misfit or name not in self._attributes):
            self._unfit.add(name)

    def _own_attribute_misfit(self, name: str) -> Misfit | None:
        if not (own := encode_attribute(Workspace(self._state, self._schema, OF_CODE), name)):
            return None
        found = self._checks[False].find_in_rows(name, decode_attribute(own), lambda: None)
        return found[0] if found else None

    def _has_other_options(self, name: str, default: Any) -> bool:
        """Return True if an attribute's default in the log is another kind of dict or deque than declared.

        Nothing would ever convert such a container, so the default must not be kept.
        """
        declared = self._schema.code.attributes[name].options
        found = options_of(self._state, default)
        return bool(declared and found and declared != found)


def _contradiction(label: str, name: str) -> SchemaChange:
    return needs_mark(
        f"the type of {label} does not allow the default with which another release has run commands",
        f'Keep that type in a union. Or give up those values, with the mark StoredAs("{name}_2")',
    )


def _open(workspace: Workspace, rows: Rows) -> Transaction:
    return Transaction(workspace, Access(rows, workspace.codec, lambda: None, is_query=False))
