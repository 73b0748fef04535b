"""Reads and writes `MachineRecord.contents`, which is a `Recorded` as JSON."""

from functools import lru_cache
from typing import Final

import msgspec
from msgspec.structs import replace

from mosaik.errors import CodecError
from mosaik.primitives.ids import Digest
from mosaik.primitives.machine_record import MachineRecord
from mosaik.schema.calls.labels import limits_of
from mosaik.schema.calls.tree import Trees
from mosaik.schema.contents import EncodedDefaults, Recorded

_encode: Final = msgspec.json.Encoder(order="deterministic").encode
_decode: Final = lru_cache(maxsize=16)(msgspec.json.Decoder(Recorded).decode)


def read_record(record: MachineRecord) -> Recorded:
    """Return the contents, which are shared. Those of a plain `StateMachine` are empty."""
    return _decode(record.contents or b"{}")


def with_contents(record: MachineRecord, contents: Recorded) -> MachineRecord:
    """Return a record with other contents."""
    return replace(record, contents=_encode(contents))


def with_defaults(record: MachineRecord, defaults: EncodedDefaults) -> MachineRecord:
    """Return a record with other defaults."""
    contents = read_record(record)
    if contents.defaults == defaults:
        return record
    return with_contents(record, replace(contents, defaults=defaults))


@lru_cache(maxsize=16)
def for_clients(record: MachineRecord) -> MachineRecord | None:
    """Return a `Machine`'s record without the defaults of attributes, which a client may not read."""
    if not record.is_of_machine:
        return None
    return with_defaults(record, replace(read_record(record).defaults, attributes={}))


def call_defaults_of(record: MachineRecord) -> dict[str, bytes]:
    """Return what a command gets for a part that it lacks, by that part's path in the schema."""
    return read_record(record).defaults.arguments


def revision_of(record: MachineRecord) -> int:
    """Return how often the schema of a `Machine` has changed."""
    return read_record(record).revision


@lru_cache(maxsize=16)
def structure_of(record: MachineRecord) -> bytes:
    """Return the digest on which members agree. It covers all that the comparison reads of their code."""
    contents = read_record(record)
    parts = record.version, record.schema, record.is_of_machine, contents.schema, contents.marked
    return bytes(Digest.hash(_encode(parts)))


def require_well_formed(record: MachineRecord) -> None:
    """Raise `CodecError` unless a peer's record can be read."""
    try:
        structure_of(record)
        contents = read_record(record)
        trees = Trees(contents.calls, contents.history.deleted_arguments)
        for part in (*trees.commands.parts.values(), *trees.queries.parts.values()):
            _ = part.omitted, [*map(limits_of, part.labels)]
    except (AttributeError, LookupError, RecursionError, TypeError, ValueError) as error:
        raise CodecError(f"the schema is malformed: {error!s:.200}") from error
