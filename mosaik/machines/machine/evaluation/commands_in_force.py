"""Decode commands with the defaults that the log records, and refuse those that its schema does not allow.

The payload may come from older or newer code than this, or from a timer. A part that it lacks has the default
that was recorded when the part was added, whatever this code's default is. A part that the record lacks must
have its default, because another member's code may lack it too.
"""

import re
from functools import cached_property
from typing import Any, Final

import msgspec

from mosaik.encoding.codec import UnknownField
from mosaik.errors import AdditionNotInForce, CodecError
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.primitives.machine_record import MachineRecord
from mosaik.primitives.session_header import has_key, unwrap
from mosaik.schema.calls.adapter import Adapter
from mosaik.schema.calls.defaults import call_defaults
from mosaik.schema.calls.editor import Editor, Edits, Lacking
from mosaik.schema.calls.tree import Part, tree_of
from mosaik.schema.recorded import call_defaults_of, revision_of
from mosaik.state_machine.protocol.calls import text_of

#: What msgspec says of a tag that no command has.
_UNKNOWN_COMMAND: Final = re.compile(r"^Invalid value ('.*') - at `\$\.@`$")


class CommandsInForce:
    """Decodes and checks commands against one `MachineRecord`. A record without a schema allows all."""

    def __init__(self, definition: Definition, record: MachineRecord) -> None:
        self._definition = definition
        self._calls = calls = definition.command_calls
        self._version = version = record.version
        self._adapter: Adapter | None = None
        self._filler: Editor | None = None
        schema, added = dict(record.schema), call_defaults_of(record)
        is_other = bool(schema) and schema != calls.schema(version)
        self._has_older_callers = is_other or bool(revision_of(record))
        if is_other or (schema and added):
            self._adapter = Adapter(calls, version, schema, added)
            self._filler = self._editor(Edits(fill=self._other_defaults(self._adapter.implied)))

    def _editor(self, edits: Edits) -> Editor:
        calls = self._calls
        return Editor(calls.machine, calls.kind, tree_of(calls.schema(self._version)), edits)

    def _other_defaults(self, implied: dict[Part, bytes]) -> dict[Part, bytes]:
        """Leave out the defaults that decoding supplies, so that they cost nothing. Arrays have no gaps."""
        own = call_defaults(self._calls.union, self._version, {part.path for part in implied})
        return {
            part: value
            for part, value in implied.items()
            if value != own.get(part.path) or part.position is not None
        }

    @cached_property
    def _from_models(self) -> Editor:
        """For a sender that has a Pydantic model where this code has another class."""
        records = tree_of(self._calls.schema(self._version)).records
        return self._editor(Edits(plain={each for each in records if not each.is_model}))

    def _fill(self, call: bytes) -> bytes:
        return call if self._filler is None else self._filler.apply(call)

    def _complete(self, call: bytes) -> bytes:
        return self._from_models.apply(self._fill(call))

    def read(self, call: bytes) -> Any:
        """Decode a command of this or of older code, or raise `CodecError`."""
        decode = self._definition.command_codec.decode
        try:
            return decode(self._fill(call))
        except CodecError:
            if not self._has_older_callers:
                raise
        return decode(self._complete(call))

    def admit(self, call: bytes) -> Any:
        """Do `read`, but raise `AdditionNotInForce` if the record or this code lacks a part of it."""
        try:
            command = self.read(call)
        except CodecError as error:
            if not _is_other_schema(error.__cause__):
                raise
            lacking = _UNKNOWN_COMMAND.sub(r"the command \1", text_of(error.__cause__))
            raise AdditionNotInForce(
                f"not applied: the leader's code of {self._calls.machine} lacks something that the "
                f"call needs: {lacking:.300}. If that is new, restart every member "
                "with the new code. If it was removed, renamed or retired, update the caller"
            ) from None
        if self._adapter is not None:
            self.limit(call, "it needs")
        return command

    def limit(self, call: bytes, use: str) -> bytes:
        """Return a command without the parts that are not in force, or raise `AdditionNotInForce`."""
        try:
            return call if self._adapter is None else self._adapter.adapt(call)
        except Lacking as lacking:
            raise AdditionNotInForce.of(f"{use} {lacking}") from None

    def with_earliest_keys(self, payloads: list[bytes]) -> list[bytes]:
        """Give the keyed payloads the fingerprints that they had before any addition."""
        if (adapter := self._adapter) is None:
            return payloads

        def rewrite(payload: bytes) -> bytes:
            header, call = unwrap(payload)
            assert header is not None
            key = adapter.adapt_key(header.key, call, self._complete)
            return payload[: len(payload) - len(call) - len(key)] + key + call

        return [rewrite(each) if has_key(each) else each for each in payloads]


def _is_other_schema(error: BaseException | None) -> bool:
    """Return False if the application's own validator has refused a value."""
    is_mismatch = isinstance(error, msgspec.ValidationError) and error.__cause__ is None
    return is_mismatch or isinstance(error, UnknownField)
