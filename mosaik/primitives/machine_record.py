"""The log's record of the state machine version in force, and of that version's command schema."""

from collections.abc import Iterable
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.primitives.entry import HEADER_SIZE, Entry, EntryKind

MAX_MACHINE_VERSION: Final = 1000
#: The path of `MachineRecord.types` that holds the group's protocol version. mosaik 0.10 ignores such a
#: path but keeps it, whereas its snapshots would drop a new field.
_PROTOCOL: Final = "%protocol"
#: The protocol version of a record that names none, which is that of mosaik 0.10.
_UNRECORDED_PROTOCOL: Final = 5
MAX_RECORD_BYTES: Final = 256 * 1024
_MAX_LISTED: Final = 5

MachineVersion = Annotated[int, Meta(ge=1, le=MAX_MACHINE_VERSION)]
#: The items of `Internals.schema`, sorted by path.
Schema = tuple[tuple[str, str], ...]


class MachineRecord(msgspec.Struct, frozen=True, array_like=True):
    """The payload of a `VERSION` entry, and of a `BOOTSTRAPPED` entry that is not empty.

    `version`, with its command `schema`, is in force from this entry on. `signature` is that of the machine
    that wrote the record: after a rebind to another machine, the schema no longer applies. `defaults` and
    `types` describe the state of a `Machine`; see `mosaik.schema.recorded`. `types`
    also holds the protocol version. A `Machine` may have several records of one version.
    """

    version: MachineVersion = 1
    signature: bytes = b""
    schema: Schema = ()
    defaults: Schema = ()
    types: Schema = ()


machine_record_codec: Final[Codec[MachineRecord]] = PlainCodec(
    MachineRecord, limit=MAX_RECORD_BYTES
)


def machine_record_of(entry: Entry[Any]) -> MachineRecord | None:
    """Return the record that an entry holds, if any. Raise `CodecError` if it is malformed."""
    if (
        entry.kind in (EntryKind.BOOTSTRAPPED, EntryKind.VERSION)
        and len(entry.sealed) > HEADER_SIZE
    ):
        return machine_record_codec.decode(entry.payload)
    return None


def has_room(record: MachineRecord) -> bool:
    """Return True if a record stays within its limit with any protocol version."""
    return len(msgspec.msgpack.encode(with_protocol(record, 0xFFFF))) <= MAX_RECORD_BYTES


def with_protocol(record: MachineRecord, protocol: int) -> MachineRecord:
    """Add that every member speaks a version of the bond protocol."""
    if protocol == protocol_of(record):
        return record
    types = {**dict(record.types), _PROTOCOL: str(protocol)}
    return msgspec.structs.replace(record, types=tuple(types.items()))


def protocol_of(record: MachineRecord) -> int:
    """Return what `with_protocol` has added."""
    return int(dict(record.types).get(_PROTOCOL, _UNRECORDED_PROTOCOL))


def describe_difference(
    here: Iterable[tuple[str, str]], there: Iterable[tuple[str, str]], where: str
) -> str:
    """List the first few paths at which two schemas differ. ``where`` locates the second one."""
    ours, theirs = dict(here), dict(there)
    paths = sorted(path for path in {*ours, *theirs} if ours.get(path) != theirs.get(path))
    listed = [
        f"{path!r:.200} is {_shape(ours, path)} here and {_shape(theirs, path)} {where}"
        for path in paths[:_MAX_LISTED]
    ]
    if len(paths) > _MAX_LISTED:
        listed.append(f"{len(paths) - _MAX_LISTED} more paths differ")
    return "; ".join(listed)


def _shape(schema: dict[str, str], path: str) -> str:
    return f"{schema[path]!r:.200}" if path in schema else "absent"
