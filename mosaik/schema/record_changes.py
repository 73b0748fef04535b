"""Describe the changes between two recorded schemas of a `Machine`, without the application's code."""

import json
from collections.abc import Iterator
from typing import Final

from mosaik.primitives.machine_record import (
    ATTRIBUTE_DEFAULT,
    ENUM_NUMBER,
    FIELD_DEFAULT,
    PATHS_FOR_0_10,
    ROW_SCHEMA,
    MachineRecord,
    revision_of,
)
from mosaik.schema.calls.names import TASK_PREFIX, describe_call
from mosaik.schema.calls.tree import Pairs, tree_of

_MAX_LISTED: Final = 20


def describe_record_changes(previous: MachineRecord, record: MachineRecord) -> str:
    """Return a text such as "adds command refund, Order.note", or "" if there is nothing to name."""
    has_rows = all(ROW_SCHEMA in dict(each.types) for each in (previous, record))
    if not has_rows or previous.signature != record.signature:
        return ""
    old, new = dict.fromkeys(_names(previous)), dict.fromkeys(_names(record))
    pairs = Pairs(tree_of(dict(previous.schema)), tree_of(dict(record.schema)))
    added = [name for name in new if name not in old]
    added += [f"{part.noun} {part.path.removeprefix(TASK_PREFIX)}" for part in pairs.new_fields()]
    retyped = [
        f"the type of {part.path.removeprefix(TASK_PREFIX)}"
        for before, part in pairs.parts
        if (before.labels, before.records.keys()) != (part.labels, part.records.keys())
    ]
    types = dict(previous.types)
    retyped += [
        f"the type of {path}"
        for path, text in record.types
        if path[:1] not in (ROW_SCHEMA, ENUM_NUMBER, "%") and types.get(path, text) != text
    ]
    lists = {
        "adds": added,
        "removes": [name for name in old if name not in new],
        "changes": retyped,
        "records": [*_new_defaults(previous, record)],
    }
    return "; ".join(f"{verb} {_join(names)}" for verb, names in lists.items() if names)


def _names(record: MachineRecord) -> Iterator[str]:
    yield from (describe_call("command", "", name) for name in tree_of(dict(record.schema)).calls)
    for path, text in record.types:
        if path == ROW_SCHEMA:
            yield from (f"attribute {name}" for name in json.loads(text))
        elif path.startswith(ROW_SCHEMA) and path not in PATHS_FOR_0_10:
            cls = path.partition(":")[2]
            yield f"class {cls}"
            yield from (f"{cls}.{name}" for name in json.loads(text))


def _new_defaults(previous: MachineRecord, record: MachineRecord) -> Iterator[str]:
    if revision_of(previous) is None and revision_of(record) is not None:
        yield "the defaults, which are free to change from now on"
        return
    known = dict(previous.defaults)
    for name, _ in record.defaults:
        if name.startswith((ATTRIBUTE_DEFAULT, FIELD_DEFAULT)) and name not in known:
            yield f"the default of {name[1:].rpartition(':')[2]}"


def _join(names: list[str]) -> str:
    listed = ", ".join(f"{name:.200}" for name in names[:_MAX_LISTED])
    return f"{listed} and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else listed
