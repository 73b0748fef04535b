"""Read and write a `MachineSpec`, or spec: the record of a machine's version and schema in the log.

The schema is a JSON document in `MachineSpec.contents`, which decodes to a `SpecContents`.
"""

from functools import lru_cache
from typing import Final

import msgspec
from msgspec.structs import replace

from mosaik.errors import CodecError
from mosaik.machines.schema.calls.labels import limits_of
from mosaik.machines.schema.calls.tree import Trees
from mosaik.machines.schema.contents import EncodedDefaults, SpecContents
from mosaik.machines.schema.flags import with_masked_flags
from mosaik.primitives.ids import Digest
from mosaik.primitives.machine_spec import MachineSpec

_encode: Final = msgspec.json.Encoder(order="deterministic").encode
_decode: Final = msgspec.json.Decoder(SpecContents).decode


@lru_cache(maxsize=16)
def _read(document: bytes) -> SpecContents:
    contents = _decode(document)
    schema, marked = (it and with_masked_flags(it) for it in (contents.schema, contents.marked))
    return replace(contents, schema=schema, marked=marked)


def contents_of(spec: MachineSpec) -> SpecContents:
    """Decode the schema and the defaults that a spec holds.

    The result is cached, and is empty for a plain `StateMachine`.
    """
    return _read(spec.contents or b"{}")


def with_contents(spec: MachineSpec, contents: SpecContents) -> MachineSpec:
    """Return a copy of a spec whose JSON document is the encoding of ``contents``."""
    return replace(spec, contents=_encode(contents))


def with_defaults(spec: MachineSpec, defaults: EncodedDefaults) -> MachineSpec:
    """Return a copy of a spec that records these default values for attributes, fields and arguments."""
    if contents_of(spec).defaults == defaults:
        return spec
    # The flags stay as they were written, because an older member does not mask them.
    return with_contents(spec, replace(_decode(spec.contents or b"{}"), defaults=defaults))


@lru_cache(maxsize=16)
def for_clients(spec: MachineSpec) -> MachineSpec | None:
    """Return the spec to send to clients, or None if the state machine is not a `Machine`.

    The default values of the machine's attributes are removed, because a client may not read them. A client
    has no use for indexes, and may be too old to decode them all.
    """
    if not spec.is_of_machine:
        return None
    defaults = replace(contents_of(spec).defaults, attributes={})
    return with_defaults(with_plain_indexes(spec), defaults)


def with_plain_indexes(spec: MachineSpec, *, keeps_paths: bool = False) -> MachineSpec:
    """Return a spec that protocol versions before `INDEXES_PATHS` can decode. It is not for the log.

    With `keeps_paths`, it is for the versions from that one until `ORDERS_INDEXES`.

    An index that they cannot decode appears as an ordinary table. If it were left out, an older leader
    would take this code for its own, and report that no change is pending.
    """
    contents = contents_of(spec)
    if (schema := contents.schema) is None:
        return spec
    tables = {
        name: replace(each, index=None)
        for name, each in schema.attributes.items()
        if each.index is not None and (each.index.order if keeps_paths else not each.index.is_plain)
    }
    if not tables:
        return spec
    schema = replace(schema, attributes=schema.attributes | tables)
    return with_contents(spec, replace(contents, schema=schema))


def call_defaults_of(spec: MachineSpec) -> dict[str, bytes]:
    """Return the recorded defaults of the arguments and fields that a command may omit, by path."""
    return contents_of(spec).defaults.arguments


def revision_of(spec: MachineSpec) -> int:
    """Return how often the schema of a `Machine` has changed."""
    return contents_of(spec).revision


@lru_cache(maxsize=16)
def structure_of(spec: MachineSpec) -> bytes:
    """Return a digest of a machine spec's version and schema, without its defaults.

    Members compare these digests to find out whether they declare the same schema.
    """
    contents = contents_of(spec)
    parts = spec.version, spec.schema, spec.is_of_machine, contents.schema, contents.marked
    return bytes(Digest.hash(_encode(parts)))


def require_well_formed(spec: MachineSpec) -> None:
    """Raise `CodecError` unless the schema in a spec that a peer has sent can be decoded and used."""
    try:
        structure_of(spec)
        contents = contents_of(spec)
        trees = Trees(contents.calls, contents.history.deleted_arguments)
        for part in (*trees.commands.parts.values(), *trees.queries.parts.values()):
            _ = part.omitted, [*map(limits_of, part.labels)]
    except (AttributeError, LookupError, RecursionError, TypeError, ValueError) as error:
        raise CodecError(f"the schema is malformed: {error!s:.200}") from error
