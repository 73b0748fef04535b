"""`MachineSpec`: the version and the schema of a group's state machine, as its log records them."""

from collections.abc import Iterable
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.primitives.entry import HEADER_SIZE, Entry, EntryKind

#: Limit: The `version` of a machine
#: Value: {MAX_MACHINE_VERSION}
#: Beyond it: `ConfigError` when the new code joins
#: Metric: `machine_versions`
MAX_MACHINE_VERSION: Final = 1000
_MAX_PROTOCOL: Final = 0xFFFF
#: A spec must fit the handshake of a bond, and the header of a snapshot.
#: Limit: The schema of a machine
#: Value: {MAX_SPEC_BYTES:size}, or about 200 classes with 15 fields and two calls each
#: Beyond it: `ConfigError` when the new code joins
#: Metric: `schema_bytes`
MAX_SPEC_BYTES: Final = 768 * 1024
_MAX_LISTED: Final = 5

MachineVersion = Annotated[int, Meta(ge=1, le=MAX_MACHINE_VERSION)]
#: The items of `Internals.schema`, sorted by path.
Schema = tuple[tuple[str, str], ...]
#: The last item of a `schema` that `guards_ranges`. Code of an earlier protocol version would skip a new
#: field, and diverge. It takes this item for a changed command, so it stops, and its error quotes the item.
_RANGE_GUARD: Final = ("(protocol 10)", "in use, so this node needs mosaik 0.18 or later")


class MachineSpec(msgspec.Struct, frozen=True, array_like=True):
    """The log's record of the version and the schema of the state machine that a group uses.

    It is the payload of a `VERSION` entry, and of a `BOOTSTRAPPED` entry that is not empty. The log of a
    `Machine` may hold several specs with the same version.

    Attributes:
        version: The state machine version that the group uses from this entry on.
        signature: The value that identifies the state machine which wrote the spec. After `mosaik log rebind`
            has moved the log to another machine, `schema` no longer applies.
        schema: The description of the commands of that version, for a class that implements `StateMachine`
            directly. It is empty for a `Machine`. It also holds the mark of `guards_ranges`.
        protocol: The version of the protocol between members that all of them speak, or 0 if none is
            recorded.
        contents: The JSON document that describes a `Machine`; see `mosaik.machines.schema.spec`. It is empty
            for a plain `StateMachine`.
    """

    version: MachineVersion = 1
    signature: bytes = b""
    schema: Schema = ()
    protocol: Annotated[int, Meta(ge=0, le=_MAX_PROTOCOL)] = 0
    contents: bytes = b""

    @property
    def is_of_machine(self) -> bool:
        """True if the spec describes a `Machine`, and not a class that implements `StateMachine` directly.

        The state of a `Machine` is stored as rows.
        """
        return bool(self.contents)

    @property
    def guards_ranges(self) -> bool:
        """True if a plain `StateMachine`'s `Table.delete_range` without a bound removes no row.

        Under any other spec, that call removes all rows.
        """
        return self.schema[-1:] == (_RANGE_GUARD,)

    @property
    def commands(self) -> Schema:
        """The items of `schema` that describe the commands."""
        return self.schema[:-1] if self.guards_ranges else self.schema

    def with_range_guard(self) -> MachineSpec:
        """Return a copy that `guards_ranges`."""
        return msgspec.structs.replace(self, schema=(*self.commands, _RANGE_GUARD))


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
    """Return True if the encoded spec fits `MAX_SPEC_BYTES`, whatever value its `protocol` field gets."""
    largest = msgspec.structs.replace(spec, protocol=_MAX_PROTOCOL)
    return len(msgspec.msgpack.encode(largest)) <= MAX_SPEC_BYTES


def describe_difference(
    here: Iterable[tuple[str, str]], there: Iterable[tuple[str, str]], where: str
) -> str:
    """Describe the first few places at which two schemas differ, for an error message.

    Each schema consists of pairs of a field's path and its type. ``where`` says in words where the schema
    ``there`` was found.
    """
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
