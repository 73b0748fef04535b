"""The log's record of the state machine version in force, and of that version's command schema."""

import json
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from functools import lru_cache
from math import inf
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import CodecError
from mosaik.primitives.entry import HEADER_SIZE, Entry, EntryKind
from mosaik.primitives.ids import Digest

MAX_MACHINE_VERSION: Final = 1000
#: Starts those paths of `MachineRecord.types` that describe the rows of a `Machine`.
ROW_SCHEMA: Final = "#"
#: Starts the paths of the numbers of enum members, also of those that only a result has.
ENUM_NUMBER: Final = "@"
#: Pydantic's time zone. Every member can read it, so it is listed for mosaik 0.10 alone.
ZONE_CLASS: Final = ":TzInfo"
#: A class that no code has. mosaik 0.10 refuses a record that lists it, and quotes its name.
BARRIER_CLASS: Final = ":<this data needs mosaik 0.11>"
#: The paths of the classes that mean nothing to this release.
PATHS_FOR_0_10: Final = (ROW_SCHEMA + ZONE_CLASS, ROW_SCHEMA + BARRIER_CLASS)
#: Start those names of `MachineRecord.defaults` that hold a default itself, and not its fingerprint: of an
#: attribute, of a field that rows may lack, and of a part that commands may lack.
ATTRIBUTE_DEFAULT, FIELD_DEFAULT, CALL_DEFAULT = "=", ".", "+"
#: The path of `MachineRecord.types` that holds the group's protocol version. mosaik 0.10 ignores such a
#: path but keeps it, whereas its snapshots would drop a new field.
_PROTOCOL: Final = "%protocol"
_REVISION: Final = "%revision"
#: Starts the paths that say what the stored instances of a class may hold besides their fields.
CLASS_FORM: Final = "%form "
#: The protocol version of a record that names none, which is that of mosaik 0.10.
_UNRECORDED_PROTOCOL: Final = 5
MAX_RECORD_BYTES: Final = 256 * 1024
#: What defaults leave free for the protocol version and the revision.
_RESERVED_BYTES: Final = 64
#: The most bytes that MessagePack adds for one more item of a `Schema`.
_ITEM_BYTES: Final = 10
_MAX_LISTED: Final = 5

MachineVersion = Annotated[int, Meta(ge=1, le=MAX_MACHINE_VERSION)]
#: The items of `Internals.schema`, sorted by path.
Schema = tuple[tuple[str, str], ...]


class MachineRecord(msgspec.Struct, frozen=True, array_like=True):
    """The payload of a `VERSION` entry, and of a `BOOTSTRAPPED` entry that is not empty.

    `version`, with its command `schema`, is in force from this entry on. `signature` is that of the machine
    that wrote the record: after a rebind to another machine, the schema no longer applies. `defaults` and
    `types` describe the state of a `Machine`; see `mosaik.machines.machine.replication.recording`. `types`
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


def recorded_defaults(record: MachineRecord, prefix: str) -> dict[str, bytes]:
    """Return the encoded defaults of one kind, such as `ATTRIBUTE_DEFAULT`, by name."""
    return {
        name.removeprefix(prefix): b64decode(text)
        for name, text in record.defaults
        if name.startswith(prefix)
    }


def default_rows_of(record: MachineRecord) -> dict[str, bytes]:
    """Return the encoded effects that would store each attribute's default."""
    return recorded_defaults(record, ATTRIBUTE_DEFAULT)


def call_defaults_of(record: MachineRecord) -> dict[str, bytes]:
    """Return what a command gets for a part that it lacks, by that part's path in the schema."""
    return recorded_defaults(record, CALL_DEFAULT)


def with_defaults(
    record: MachineRecord, prefix: str, values: Mapping[str, bytes], limit: int | None = None
) -> MachineRecord:
    """Add encoded defaults. With a ``limit``, add only the smallest, as many as fit in it and the record."""
    free = MAX_RECORD_BYTES - _RESERVED_BYTES - len(msgspec.msgpack.encode(record))
    room = inf if limit is None else min(limit, free)
    items = dict(record.defaults)
    for name in sorted(values, key=lambda name: (len(values[name]), name)):
        path, text = prefix + name, b64encode(values[name]).decode()
        room -= len(path.encode()) + len(text) + _ITEM_BYTES
        if room < 0:
            break
        items[path] = text
    return msgspec.structs.replace(record, defaults=tuple(sorted(items.items())))


def with_revision(record: MachineRecord, revision: int) -> MachineRecord:
    """Mark a record as pinned; see `revision_of`."""
    types = {**dict(record.types), _REVISION: str(revision)}
    return msgspec.structs.replace(record, types=tuple(types.items()))


def revision_of(record: MachineRecord) -> int | None:
    """Return how often the schema of a `Machine` has changed since its record was *pinned*, or None.

    In a pinned record, the defaults are binding. Before that, they are those of the code, which must
    therefore match the record's fingerprints. mosaik 0.10 pins no record.
    """
    revision = dict(record.types).get(_REVISION)
    return None if revision is None else int(revision)


@lru_cache(maxsize=16)
def structure_of(record: MachineRecord) -> bytes:
    """Return a digest of the version, the commands and what the rows may hold, without any default."""
    types: dict[str, object] = {}
    for path, text in record.types:
        if path.startswith(ROW_SCHEMA) and path not in PATHS_FOR_0_10:
            types[path] = sorted(json.loads(text))
        elif path[:1] not in (ROW_SCHEMA, "%", ENUM_NUMBER):
            types[path] = text
    parts = record.version, record.schema, sorted(types.items())
    return bytes(Digest.hash(msgspec.msgpack.encode(parts)))


def require_well_formed(record: MachineRecord) -> None:
    """Raise `CodecError` unless the items of a peer's record can be read."""
    try:
        structure_of(record)
        revision_of(record)
        protocol_of(record)
        for prefix in (ATTRIBUTE_DEFAULT, FIELD_DEFAULT, CALL_DEFAULT):
            recorded_defaults(record, prefix)
    except (RecursionError, TypeError, ValueError) as error:
        raise CodecError(f"the schema is malformed: {error!s:.200}") from error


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
