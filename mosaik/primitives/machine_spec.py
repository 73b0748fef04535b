"""`MachineSpec`: the version and the schema of a group's state machine, as its log records them."""

from collections.abc import Iterable
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.primitives.entry import HEADER_SIZE, Entry, EntryKind

MAX_MACHINE_VERSION: Final = 1000
_MAX_PROTOCOL: Final = 0xFFFF
#: A spec must fit the handshake of a bond, and the header of a snapshot.
MAX_SPEC_BYTES: Final = 768 * 1024
_MAX_LISTED: Final = 5

MachineVersion = Annotated[int, Meta(ge=1, le=MAX_MACHINE_VERSION)]
#: The items of `Internals.schema`, sorted by path.
Schema = tuple[tuple[str, str], ...]


class MachineSpec(msgspec.Struct, frozen=True, array_like=True):
    """The payload of a `VERSION` entry, and of a `BOOTSTRAPPED` entry that is not empty.

    A `Machine` may have several specs of one version.

    Attributes:
        version: The version that is in force from this entry on.
        signature: The signature of the machine that wrote the spec. After a rebind to another machine,
            `schema` no longer applies.
        schema: The commands of that version of a plain `StateMachine`. It is empty for a `Machine`.
        protocol: The version of the bond protocol that every member speaks, or 0 if none is recorded.
        contents: The JSON document that describes a `Machine`; see `mosaik.machines.schema.spec`.
            It is empty for a plain `StateMachine`.
    """

    version: MachineVersion = 1
    signature: bytes = b""
    schema: Schema = ()
    protocol: Annotated[int, Meta(ge=0, le=_MAX_PROTOCOL)] = 0
    contents: bytes = b""

    @property
    def is_of_machine(self) -> bool:
        """True if a `Machine` wrote the spec, so that the state is rows."""
        return bool(self.contents)


machine_spec_codec: Final[Codec[MachineSpec]] = PlainCodec(MachineSpec, limit=MAX_SPEC_BYTES)


def machine_spec_of(entry: Entry[Any]) -> MachineSpec | None:
    """Return the spec that an entry holds, if any. Raise `CodecError` if it is malformed."""
    if (
        entry.kind in (EntryKind.BOOTSTRAPPED, EntryKind.VERSION)
        and len(entry.sealed) > HEADER_SIZE
    ):
        return machine_spec_codec.decode(entry.payload)
    return None


def has_room(spec: MachineSpec) -> bool:
    """Return True if a spec stays within its limit with any protocol version."""
    largest = msgspec.structs.replace(spec, protocol=_MAX_PROTOCOL)
    return len(msgspec.msgpack.encode(largest)) <= MAX_SPEC_BYTES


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
