"""The schema file that ``mosaik schema dump`` writes.

The file has the same structure as a `MachineSpec`, which is the schema that a group records in its log. So
``mosaik schema check`` compares the same things as a node does. Default values may change freely, and the
file shows them only as text.
"""

import json
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik._util.text_files import decode_text
from mosaik.cli.schema.defaults import describe_defaults
from mosaik.errors import CodecError, ConfigError
from mosaik.machines.machine.base import runner_of
from mosaik.machines.schema.contents import SpecContents
from mosaik.machines.schema.model import Container, Schema, tag_of
from mosaik.machines.schema.spec import require_well_formed, with_contents
from mosaik.machines.schema.subtyping import CONTAINERS, MAPPINGS
from mosaik.primitives.machine_spec import MachineSpec, MachineVersion
from mosaik.replica.apply.kind import MachineKind

FORMAT: Final = 2
MAX_FILE_BYTES: Final = 8 << 20
_REMEDY: Final = "Write it again from the deployed code, with `mosaik schema dump MODULE:CLASS`"
#: The keys of the tables whose items take one line each.
_TABLES: Final = (
    "attributes",
    "fields",
    "members",
    "arguments",
    "task_arguments",
    "wire",
    "values",
)


class _Format(msgspec.Struct):
    mosaik_schema: int


class SchemaFile(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True
):
    """The schema of a machine's code in its newest version.

    Attributes:
        mosaik_schema: The number of the file's format.
        machine: The name of the class. The `signature`, in hex, identifies the machine.
        commands: The commands of a plain `StateMachine`. Nothing else is known about such a machine.
        earlier_commands: The commands of each earlier version of a plain `StateMachine`, from version 1 on.
            They matter because the machine replays them from the log.
        schema: The description of a `Machine`.
        defaults: The result of `describe_defaults`.
    """

    mosaik_schema: int
    machine: str
    signature: str
    version: MachineVersion
    commands: dict[str, str] = {}
    earlier_commands: list[dict[str, str]] = []
    schema: Schema | None = None
    defaults: dict[str, dict[str, Any]] = {}

    def spec(self) -> MachineSpec:
        """Return the schema as a group with this code would record it, but without the default values."""
        commands = tuple(sorted(self.commands.items()))
        spec = MachineSpec(self.version, bytes.fromhex(self.signature), commands)
        return spec if self.schema is None else with_contents(spec, SpecContents(self.schema))


def describe_machine(kind: MachineKind) -> SchemaFile:
    """Return the contents of the schema file for a machine."""
    code, runner = kind.code, runner_of(kind.machine)
    spec = code.declaration or code.spec(code.version)
    described = SchemaFile(
        mosaik_schema=FORMAT,
        machine=type(kind.machine).__name__,
        signature=spec.signature.hex(),
        version=spec.version,
        commands=dict(spec.schema),
    )
    if runner is None:
        earlier = [dict(each) for each in code.schemas[:-1]]
        return msgspec.structs.replace(described, earlier_commands=earlier)
    return msgspec.structs.replace(
        described,
        schema=runner.definition.description,
        defaults=describe_defaults(runner.definition, spec),
    )


def format_file(described: SchemaFile) -> str:
    """Return the text of a schema file. It is ASCII, so that it does not depend on the locale."""
    return _format(msgspec.to_builtins(described), "", "")


def _format(value: Any, key: str, indent: str) -> str:
    """Indent JSON so that an edit of an attribute, a field or a member changes one line."""
    inner = indent + "  "
    if key == "earlier_commands":
        return json.dumps(value, indent=2).replace("\n", f"\n{indent}")
    if key == "wire" and value.__class__ is not dict:  # the forms of a class
        return "[" + ", ".join(_format(each, "", indent) for each in value) + "]"
    if value.__class__ is not dict or not value:
        return json.dumps(value)
    lines = (
        f"{inner}{json.dumps(name)}: {json.dumps(it) if key in _TABLES else _format(it, name, inner)}"
        for name, it in value.items()
    )
    return "{\n" + ",\n".join(lines) + f"\n{indent}}}"


def read_file(path: Path) -> SchemaFile:
    """Read a file, or raise `ConfigError`."""
    with path.open("rb") as file:
        data = file.read(MAX_FILE_BYTES + 1)
    if len(data) > MAX_FILE_BYTES:
        raise ConfigError(
            f"{path} is no schema file: it has more than {MAX_FILE_BYTES >> 20} MiB. {_REMEDY}"
        )
    try:
        parsed = json.loads(decode_text(data, path))
        number = msgspec.convert(parsed, _Format).mosaik_schema
        if number != FORMAT:
            raise ConfigError(
                f"{path} has format {number}, but this release of mosaik reads format {FORMAT}. Use "
                f"the release that wrote it. {_REMEDY}"
            )
        described = msgspec.convert(parsed, SchemaFile)
        require_well_formed(described.spec())
        if described.schema is not None:
            _require_known_types(described.schema)
    except ConfigError:
        raise
    except (CodecError, msgspec.MsgspecError, RecursionError, SyntaxError, ValueError) as error:
        raise ConfigError(f"{path} is no schema file: {error!s:.200}. {_REMEDY}") from None
    return described


def _require_known_types(schema: Schema) -> None:
    fields = [each for cls in schema.classes.values() for each in cls.fields.values()]
    types = [each.type for each in (*schema.attributes.values(), *fields)]
    types += [
        of for each in schema.calls.values() for of in (each.result, *each.arguments.values())
    ]
    for each in schema.reachable((*types, schema.events, schema.rejections)):
        if (tag := tag_of(each)) and tag not in schema.classes:
            raise CodecError(f"the class {tag!r} is not described")
        if isinstance(each, Container) and each.name != "tuple":
            classes, count = CONTAINERS.get(each.name), len(each.arguments)
            if classes is None or count != (2 if classes <= MAPPINGS else 1):
                raise CodecError(f"no container {each.name!r} has {count} type arguments")
