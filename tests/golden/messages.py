"""Samples of every MessagePack message and record, on the wire and on disk.

The codecs are found by a search of the library, and their samples are derived from their types. A new
codec, message or alternative therefore has no recorded sample until one is recorded.
"""

import pkgutil
from collections.abc import Iterator
from enum import Enum
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Final

import msgspec

import mosaik
from mosaik.collections.replica import queue, table, vector
from mosaik.encoding.codec import Codec
from mosaik.machines import Counter, KeyValue, Map
from mosaik.machines.machine.evaluation import corrections
from mosaik.machines.machine.evaluation.effects import CommandEffects, PackEffects
from mosaik.machines.machine.tasks.store import TaskState
from mosaik.primitives import pack
from mosaik.primitives.testimony import Testimony
from mosaik.protocol.operators.row_messages import RowPage
from mosaik.protocol.reports.group import GroupReport, SnapshotReport
from mosaik.protocol.reports.purge import PurgeReport
from mosaik.protocol.reports.tasks import TaskReport
from mosaik.state_machine.values import classes
from mosaik.storage.framework.format.metadata import MetadataCodec
from tests.fuzz.examples import encodings
from tests.golden.labels import LABELS

__all__ = ["codecs", "library_modules", "list_samples", "show"]

_MACHINES: Final = (Counter(), KeyValue(), Map(str, int))


@cache
def library_modules() -> list[ModuleType]:
    """Import and return the modules that may define a format."""
    names = (each.name for each in pkgutil.walk_packages(mosaik.__path__, "mosaik."))
    left_out = (
        "mosaik.__main__",
        "mosaik.__pyinstaller",
        "mosaik._system",
        "mosaik.etcd.importer",  # It and its source need grpcio, which free-threaded Python lacks.
        "mosaik.etcd.source",
        "mosaik.migrations",
        "mosaik.pytest_plugin",
        "mosaik.testing",
    )
    return [import_module(name) for name in sorted(names) if not name.startswith(left_out)]


@cache
def codecs() -> dict[str, Codec[Any]]:
    """Return each codec that a module defines, and those that the library builds on demand."""
    found: dict[str, Codec[Any]] = {}
    for module in library_modules():
        source = Path(str(module.__file__)).read_text()
        for name, value in vars(module).items():
            codec = getattr(value, "_codec", None) if _is_record_codec(value) else value
            is_defined_here = f"\n{name}:" in source or f"\n{name} =" in source
            if isinstance(codec, Codec) and is_defined_here:
                path = f"{module.__name__}.{name}"
                assert path in LABELS, f"give {path} a label in tests/golden/labels.py"
                assert LABELS[path] not in found, f"the label of {path} is taken"
                found[LABELS[path]] = codec
    for machine in _MACHINES:
        for part in ("command", "query"):
            found[f"{type(machine).__name__}.{part}"] = Codec(getattr(machine, f"{part}_type"))
    found["KeyValue.result"] = Codec(KeyValue().result_type)
    found["effects"] = Codec(CommandEffects)
    found["effects of a pack"] = Codec(PackEffects)
    found["outcome of a pack"] = Codec(pack._Outcome)
    found["content of a correction"] = Codec(corrections._Content)
    found["testimony"] = Codec(Testimony)
    found["task"] = Codec(TaskState)
    found["class in a value"] = Codec(classes.Header)
    found["operator.status"] = Codec(GroupReport)
    found["operator.snapshot"] = Codec(SnapshotReport)
    found["operator.purge"] = Codec(PurgeReport)
    found["operator.page of rows"] = Codec(RowPage)
    found["operator.task"] = Codec(TaskReport)
    for module in (queue, table, vector):
        for name, value in vars(module).items():
            if getattr(value, "__module__", "") == module.__name__ and "command_type" in vars(
                value
            ):
                found[f"collections.{name}.command"] = Codec(value.command_type)
    return found


def _is_record_codec(value: object) -> bool:
    return isinstance(value, MetadataCodec)


def show(value: Any) -> str:
    """Describe a decoded value with the names of its classes and fields, alike on every Python."""
    if isinstance(value, Enum):
        return str(value.name)
    if isinstance(value, bytes):
        return f"bytes[{len(value)}]"
    kind = type(value).__name__
    if names := getattr(value, "__struct_fields__", None) or getattr(value, "_fields", None):
        return f"{kind}({', '.join(f'{name}={show(getattr(value, name))}' for name in names)})"
    if isinstance(value, msgspec.Raw):
        return "raw"
    if kind == "dict":
        return show(list(value.items()))
    if kind in {"list", "tuple", "set", "frozenset"}:
        return f"[{', '.join(map(show, value))}]"
    return repr(value)


def list_samples() -> Iterator[str]:
    """Yield a heading for each codec, and for each of its samples the bytes and their meaning."""
    for name, codec in sorted(codecs().items()):
        yield f"# {name}"
        for encoded in dict.fromkeys(codec.encode(codec.decode(each)) for each in encodings(codec)):
            yield f"{encoded.hex()} {show(codec.decode(encoded))}"
