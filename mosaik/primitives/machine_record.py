"""The log's record of the state machine version in force, and of that version's command schema."""

from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from mosaik.primitives.encoding.codec import Codec, PlainCodec
from mosaik.primitives.entry import HEADER_SIZE, Entry, EntryKind

MAX_MACHINE_VERSION: Final = 1000
#: Starts those paths of `MachineRecord.types` that describe the rows of a `Machine`.
ROW_SCHEMA: Final = "#"
#: Starts those names of `MachineRecord.defaults` that hold a default itself. No member compares them.
_DEFAULT_ROWS: Final = "="
#: The path of `MachineRecord.types` that holds the group's protocol version. mosaik 0.10 ignores such a
#: path but keeps it, whereas its snapshots would drop a new field.
_PROTOCOL: Final = "%protocol"
#: The protocol version of a record that names none, which is that of mosaik 0.10.
_UNRECORDED_PROTOCOL: Final = 5
_MAX_RECORD_BYTES: Final = 256 * 1024
_MAX_DEFAULTS_BYTES: Final = 16 * 1024
#: The most bytes that MessagePack adds for one more item of a `Schema`.
_ITEM_BYTES: Final = 10
_MAX_LISTED: Final = 5

MachineVersion = Annotated[int, Meta(ge=1, le=MAX_MACHINE_VERSION)]
#: The items of `Internals.schema`, sorted by path.
Schema = tuple[tuple[str, str], ...]


class MachineRecord(msgspec.Struct, frozen=True, array_like=True):
    """The payload of a `VERSION` entry, and of a `BOOTSTRAPPED` entry that is not empty.

    `version`, with its command `schema`, is in force from this entry on. `signature` is that of the machine
    that wrote the record: after a rebind to another machine, the schema no longer applies. `defaults` are the
    items of `Internals.state_defaults` and `with_default_rows`, and `types` those of `Internals.state_types`
    and `with_protocol`.
    """

    version: MachineVersion = 1
    signature: bytes = b""
    schema: Schema = ()
    defaults: Schema = ()
    types: Schema = ()


machine_record_codec: Final[Codec[MachineRecord]] = PlainCodec(
    MachineRecord, limit=_MAX_RECORD_BYTES
)


def machine_record_of(entry: Entry[Any]) -> MachineRecord | None:
    """Return the record that an entry holds, if any. Raise `CodecError` if it is malformed."""
    if (
        entry.kind in (EntryKind.BOOTSTRAPPED, EntryKind.VERSION)
        and len(entry.sealed) > HEADER_SIZE
    ):
        return machine_record_codec.decode(entry.payload)
    return None


def with_default_rows(record: MachineRecord, rows: Mapping[str, bytes]) -> MachineRecord:
    """Add the smallest of `Runner.default_rows`, as many as fit, for readers that lack the code."""
    room = min(_MAX_DEFAULTS_BYTES, _MAX_RECORD_BYTES - len(machine_record_codec.encode(record)))
    items = dict(record.defaults)
    for name in sorted(rows, key=lambda name: len(rows[name])):
        path, text = _DEFAULT_ROWS + name, b64encode(rows[name]).decode()
        room -= len(path.encode()) + len(text) + _ITEM_BYTES
        if room < 0:
            break
        items[path] = text
    return msgspec.structs.replace(record, defaults=tuple(sorted(items.items())))


def default_rows_of(record: MachineRecord) -> dict[str, bytes]:
    """Return what `with_default_rows` has added."""
    return {
        path.removeprefix(_DEFAULT_ROWS): b64decode(text)
        for path, text in record.defaults
        if path.startswith(_DEFAULT_ROWS)
    }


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


def describe_changed_default(
    machine: str, defaults: Mapping[str, str], recorded: Iterable[tuple[str, str]]
) -> str:
    """Describe an attribute that has another default than it had, or return "" if there is none."""
    for name, default in recorded:
        if defaults.get(name, default) != default:
            return changed_default(f"{machine}.{name}") + (
                ". If it is computed, as by now() or uuid4(), write its first value as a constant; "
                "`mosaik state show` reads the state of a backup"
            )
    return ""


def changed_default(path: str) -> str:
    """Describe the change of a default that the stored state relies on."""
    return (
        f"the default of {path} was changed, which would change the stored state. "
        "Restore the default, and assign the new value in a command or in migrate()"
    )


def describe_changed_type(
    machine: str, types: Mapping[str, str], recorded: Iterable[tuple[str, str]]
) -> str:
    """Describe a narrowed type in the state or a renumbered "@Enum.MEMBER", or return ""."""
    for path, before in recorded:
        old, new = set(before.split(" | ")), set(types.get(path, "Any").split(" | "))
        if not path.startswith(ROW_SCHEMA) and "Any" not in old | new and not old <= new:
            if path.startswith("@"):
                return (
                    f"the value of {path[1:]} was changed from {before} to {types[path]}, so stored "
                    "values would become other members. Restore it, and add new members at the end"
                )
            return (
                f"the type of {machine}.{path} was changed from {before} to {types[path]}, but the stored "
                "values keep their type. Restore the type or declare a union of both, and convert the "
                "values in migrate()"
            )
    return ""


def _shape(schema: dict[str, str], path: str) -> str:
    return f"{schema[path]!r:.200}" if path in schema else "absent"
