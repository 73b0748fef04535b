"""Work out which defaults the log must record before new code sends a command to older code.

The sender leaves out a new field or argument whose value equals its default, because the receiver does not
know it. The command then relies on that default: if a later release changed it, the value would change too.
This concerns only fields that the schema in force does not have yet.

See `mosaik.replica.apply.versions.defaults` for the protocol, and `pending_defaults` for the usage flags.
"""

from collections.abc import Container, Iterator
from functools import lru_cache

from msgspec import Raw, msgpack
from msgspec.structs import replace

from mosaik.machines.machine.checks.stored import parse
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.evaluation.pending_defaults import ARGUMENTS_FLAG, field_flag
from mosaik.machines.machine.replication import spec_builder
from mosaik.machines.machine.replication.unrecordable import describe_unrecordable
from mosaik.machines.machine.returned.defaults import pending_result_defaults
from mosaik.machines.schema.calls.reliance import Reliance, ReliedDefaults, relied_codec
from mosaik.machines.schema.calls.retired import recorded_calls
from mosaik.machines.schema.calls.tree import Pairs
from mosaik.machines.schema.contents import EncodedDefaults
from mosaik.machines.schema.model import ANY, tag_of
from mosaik.machines.schema.spec import contents_of, structure_of, with_defaults
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.state_machine.values.classes import decode_header
from mosaik.state_machine.values.stream import unpack


@lru_cache(maxsize=16)
def held_commands(definition: Definition, spec: MachineSpec) -> Reliance:
    """Return the commands that must not be sent yet, because the log cannot record a default that they need.

    A command leaves out a newly added field that has its default value, so the log must record that default
    first. `describe_unrecordable` gives the reasons why it may be unable to.
    """
    if not spec.is_of_machine or spec.version > definition.version:
        return Reliance()
    commands = _relying_commands(definition, spec)
    obstacle = describe_unrecordable(definition, spec) if commands else ""
    return Reliance(commands, obstacle=obstacle) if obstacle else Reliance()


@lru_cache(maxsize=16)  # A member asks for each batch, and a client for each connection.
def reliance(
    definition: Definition, receiver: MachineSpec, spec: MachineSpec, flags: frozenset[str] | None
) -> Reliance:
    """Return the commands with fields that the ``receiver`` lacks, and the defaults that the log must record.

    The sender leaves such a new field out, and relies on its default. ``receiver`` describes the code that
    gets the commands, and ``spec`` has the group's current schema. ``flags`` are the usage flags that tell
    which recorded defaults are in use. A client does not know them and passes None, so it adopts every
    default that ``spec`` has.
    """
    if (held := held_commands(definition, spec)).obstacle:
        return held
    if not spec.is_of_machine or not (commands := _relying_commands(definition, receiver)):
        return Reliance()
    if flags is None:
        flags = flags_of(contents_of(spec).defaults)
    recorded = spec
    # Take every pending default: the new body of a command may store an argument in any new field.
    spec = spec_builder.amended(definition, spec, flags)
    contents = contents_of(spec)
    fields: dict[str, dict[str, bytes]] = {}
    none = EncodedDefaults()
    results = spec_builder.with_fields(none, pending_result_defaults(definition, spec), none)
    for tag, values in (*results.fields.items(), *contents.defaults.fields.items()):
        in_force = _fields_in_force(spec, tag)
        if pending := {name: it for name, it in values.items() if name not in in_force}:
            fields[tag] = fields.get(tag, {}) | pending
    parts = recorded_calls(spec).parts
    arguments = {path: it for path, it in contents.defaults.arguments.items() if path not in parts}
    if not (fields or arguments):
        return Reliance()
    relied = ReliedDefaults(structure_of(spec), EncodedDefaults({}, fields, arguments))
    needed = flags_of(relied.defaults)
    is_in_spec = find_unrecorded(relied, recorded, needed) is False
    encoded = relied_codec.encode(relied)
    return Reliance(commands, encoded, arguments, needed if is_in_spec else None)


def _fields_in_force(spec: MachineSpec, tag: str) -> set[str]:
    known = contents_of(spec).calls.classes.get(tag)
    return {*known.fields, *known.private} if known else set()


def _relying_commands(definition: Definition, receiver: MachineSpec) -> frozenset[str]:
    theirs, own = recorded_calls(receiver), definition.description
    pairs = Pairs(theirs, definition.commands_under(receiver).tree(definition.version))
    names = {part.call for part in pairs.new_fields()}
    known = definition.row_schema(receiver).in_force.classes
    extended = {
        tag
        for tag, cls in own.classes.items()
        if tag in known and cls.fields.keys() - known[tag].fields.keys()
    }
    for name in theirs.calls.keys() & own.calls.keys() if extended else ():
        found = own.reachable([own.calls[name].result])
        if ANY in found or not extended.isdisjoint(map(tag_of, found)):
            names.add(name)
    return frozenset(names)


def _by_flag(defaults: EncodedDefaults) -> Iterator[tuple[tuple[str, ...], bytes]]:
    """Yield ((flag, *name), encoded default) for each default of a field or an argument.

    `flag` is the name of that default's usage flag.
    """
    for tag, values in defaults.fields.items():
        yield from (((field_flag(name), tag, name), it) for name, it in values.items())
    yield from (((ARGUMENTS_FLAG, path), it) for path, it in defaults.arguments.items())


def flags_of(defaults: EncodedDefaults) -> frozenset[str]:
    """Return the names of the usage flags that say that commands rely on these defaults.

    Once the flags are stored in the state, no later release can replace the defaults.
    """
    return frozenset(key[0] for key, _ in _by_flag(defaults))


def find_unrecorded(
    relied: ReliedDefaults, spec: MachineSpec, flags: Container[str]
) -> bool | None:
    """Return True if the log has yet to record a default that a sender relies on, and False if it has all.

    A default counts as recorded if `spec` has it, and `flags` has the usage flag which says that it is in
    use. Return None if the defaults can never be recorded, because another value is in use or the schema has
    changed.
    """
    kept = {key: it for key, it in _by_flag(contents_of(spec).defaults) if key[0] in flags}
    wanted = dict(_by_flag(relied.defaults))
    is_other = any(kept.get(key, value) != value for key, value in wanted.items())
    if is_other or relied.structure != structure_of(spec):
        return None
    return not wanted.keys() <= kept.keys()


def is_recordable(relied: EncodedDefaults, spec: MachineSpec) -> bool:
    """Return True if the defaults that a caller has sent with its command may be recorded in the log.

    They must be well formed, and belong only to fields or arguments that the active schema, `spec`, lacks.
    """
    try:
        for values in relied.fields.values():
            for encoded in values.values():
                parse([*unpack(encoded), None], decode_header)
        for encoded in relied.arguments.values():
            msgpack.decode(encoded, type=Raw)
    except Exception:  # noqa: BLE001 - the bytes may hold anything
        return False
    is_in_force = any(_fields_in_force(spec, tag) & it.keys() for tag, it in relied.fields.items())
    return not is_in_force and recorded_calls(spec).parts.keys().isdisjoint(relied.arguments)


def with_relied(spec: MachineSpec, relied: EncodedDefaults) -> MachineSpec:
    """Return a copy of `spec` with a sender's defaults, in place of any for the same fields or arguments."""
    old = contents_of(spec).defaults
    fields = {tag: old.fields.get(tag, {}) | values for tag, values in relied.fields.items()}
    arguments = old.arguments | relied.arguments
    return with_defaults(spec, replace(old, fields=old.fields | fields, arguments=arguments))
