"""Reads and writes the `Recorded` of a `MachineRecord`.

It is one JSON document among the record's `types`. A new field of the record would not be safe: mosaik 0.11
drops a field that it does not know when it saves its hard state, which it does before it refuses the record.
"""

from functools import lru_cache
from typing import Final

import msgspec
from msgspec.structs import replace

from mosaik.errors import CodecError
from mosaik.primitives.ids import Digest
from mosaik.primitives.machine_record import MachineRecord, protocol_of, with_protocol
from mosaik.schema import flat
from mosaik.schema.contents import EncodedDefaults, Recorded
from mosaik.schema.model import StateSchema

_DOCUMENT: Final = "%state"

_encode: Final = msgspec.json.Encoder(order="deterministic").encode
_decode: Final = lru_cache(maxsize=16)(msgspec.json.Decoder(Recorded).decode)


def is_typed(record: MachineRecord) -> bool:
    """Return False for the record of a plain `StateMachine`, and for one that mosaik 0.11 can serve."""
    return any(path == _DOCUMENT for path, _ in record.types)


def has_rows(record: MachineRecord) -> bool:
    """Return True if a record says that the state is rows, which it was not in mosaik 0.9."""
    return is_typed(record) or flat.lists_rows(record)


def is_of_machine(record: MachineRecord) -> bool:
    """Return True if a record is certainly that of a `Machine`, in any release."""
    return has_rows(record) or bool(record.defaults)


def is_pinned(record: MachineRecord) -> bool:
    """Return True if a record fixes the defaults, as those of a `Machine` do since mosaik 0.11."""
    return is_typed(record) or flat.is_pinned(record)


def is_conversion(previous: MachineRecord, record: MachineRecord) -> bool:
    """Return True if a record ends the way back to mosaik 0.11."""
    return is_typed(record) and flat.is_pinned(previous)


def read_record(record: MachineRecord, code: StateSchema | None = None) -> Recorded:
    """Return the contents, which are shared. `code` supplies what a record of mosaik 0.11 does not say."""
    document = dict(record.types).get(_DOCUMENT)
    return flat.lift(record, code or StateSchema()) if document is None else _decode(document)


def with_contents(record: MachineRecord, contents: Recorded) -> MachineRecord:
    """Return a record with other contents. It needs `PROTOCOL_0_12`."""
    types = (*flat.BARRIER, (_DOCUMENT, _encode(contents).decode()))
    return with_protocol(replace(record, defaults=(), types=types), protocol_of(record))


def with_defaults(record: MachineRecord, defaults: EncodedDefaults) -> MachineRecord:
    """Return a record of the same format with other defaults."""
    contents = read_record(record)
    if contents.defaults == defaults:
        return record
    if not is_typed(record):
        return flat.with_defaults(record, defaults)
    return with_contents(record, replace(contents, defaults=defaults))


def call_defaults_of(record: MachineRecord) -> dict[str, bytes]:
    """Return what a command gets for a part that it lacks, by that part's path in the schema."""
    return read_record(record).defaults.arguments


def revision_of(record: MachineRecord) -> int:
    """Return how often the schema of a `Machine` has changed."""
    return read_record(record).revision


@lru_cache(maxsize=16)
def structure_of(record: MachineRecord) -> bytes:
    """Return the digest on which members agree. It covers all that the comparison reads of their code."""
    parts = record.version, record.schema, is_typed(record), read_record(record).schema
    return bytes(Digest.hash(_encode(parts)))


def require_well_formed(record: MachineRecord) -> None:
    """Raise `CodecError` unless a peer's record can be read."""
    try:
        structure_of(record)
        protocol_of(record)
    except (AttributeError, LookupError, RecursionError, TypeError, ValueError) as error:
        raise CodecError(f"the schema is malformed: {error!s:.200}") from error
