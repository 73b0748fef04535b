"""The names by which data is stored or sent: the fields of maps and JSON documents, and mosaik's own rows.

Renaming one changes a format. So does another default, because a writer may leave out a field that has it.
"""

import re
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import inspect

from mosaik.admin.force_new.plan import RecoveryPlan
from mosaik.cli.node.host.protocol import Launch, Notice, Request
from mosaik.cli.node.reloads import Result
from mosaik.cli.schema.file import SchemaFile
from mosaik.client.parent_node import _ParentNode
from mosaik.encoding.wire_type import DequeBox, TupleBox
from mosaik.machines.machine.sweeps.store import Sweep
from mosaik.machines.schema.contents import SpecContents
from mosaik.primitives.entry import InternalCommand
from mosaik.primitives.pack import Pack
from mosaik.protocol.operators.row_messages import Excerpt, RowPage
from mosaik.protocol.operators.step_messages import Step
from mosaik.protocol.reports.operations import RecordedSchema, TimerReport
from mosaik.protocol.reports.resources import ResourceReport
from mosaik.storage.data_dir.manifest import ManifestEntry, MoveRecord
from tests.golden.messages import library_modules, show

__all__ = ["list_fields"]

_IN_THE_LOG: Final = (SpecContents, Sweep, Pack, TupleBox, DequeBox)
_IN_FILES: Final = (ManifestEntry, MoveRecord, RecoveryPlan, SchemaFile)
_BETWEEN_NODES: Final = (Excerpt, RecordedSchema, ResourceReport, RowPage, Step, TimerReport)
#: A reload may start a member and workers of a later release than their supervisor's.
_ON_ONE_HOST: Final = (Launch, Notice, Request, Result, _ParentNode)
_RESERVED_NAME: Final = re.compile(r'^\w+: Final = ("@[^"]*"|"mosaik [a-z ]+ \d+")', re.MULTILINE)


def _describe(part: Any, lines: dict[type, str]) -> None:
    """Add a line for each class within a type, or within a tuple of types."""
    if isinstance(part, inspect.EnumType):
        values = sorted(repr(each.value) for each in part.cls)
        lines[part.cls] = f"{part.cls.__name__}: {', '.join(values)}"
    elif isinstance(part, inspect.StructType | inspect.NamedTupleType):
        if part.cls in lines:
            return
        fields = [*map(_describe_field, part.fields)]
        if isinstance(part, inspect.StructType) and part.tag is not None:
            fields.insert(0, f"{part.tag_field}={part.tag!r}")
        lines[part.cls] = f"{part.cls.__name__}({', '.join(fields)})"
        _describe(tuple(each.type for each in part.fields), lines)
    elif isinstance(part, inspect.Type):
        _describe(msgspec.structs.astuple(part), lines)
    elif part.__class__ is tuple:
        for each in part:
            _describe(each, lines)


def _describe_field(field: inspect.Field) -> str:
    if field.required:
        return field.encode_name
    default: Any = field.default_factory() if field.default is msgspec.NODEFAULT else field.default
    return f"{field.encode_name}={show(default.value if isinstance(default, Enum) else default)}"


def list_fields() -> Iterator[str]:
    """Yield the reserved names in the library's source, and then each class with its fields."""
    source = "".join(Path(str(module.__file__)).read_text() for module in library_modules())
    yield from sorted(set(_RESERVED_NAME.findall(source)))
    commands = {
        value
        for module in library_modules()
        for value in vars(module).values()
        if isinstance(value, type) and {InternalCommand, msgspec.Struct} <= {*value.__mro__}
    }
    lines: dict[type, str] = {}
    roots = (*commands, *_IN_THE_LOG, *_IN_FILES, *_BETWEEN_NODES, *_ON_ONE_HOST)
    _describe(inspect.multi_type_info(roots), lines)
    yield from sorted(lines.values())
