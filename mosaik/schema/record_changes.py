"""Describe the changes between two recorded schemas of a `Machine`, without the application's code."""

from collections.abc import Iterator
from typing import Final

from mosaik.primitives.machine_record import MachineRecord
from mosaik.schema.calls.names import TASK_PREFIX, describe_call
from mosaik.schema.calls.tree import Pairs, Tree, tree_of
from mosaik.schema.compare import Kind, compare
from mosaik.schema.contents import EncodedDefaults
from mosaik.schema.recorded import read_record

_MAX_LISTED: Final = 20
_VERBS: Final = {
    **dict.fromkeys((Kind.ADDED, Kind.FIELD_ADDED, Kind.INDEX_ADDED), "adds"),
    **dict.fromkeys(
        (
            Kind.REMOVED,
            Kind.REQUIRED_KEY_REMOVED,
            Kind.ATTRIBUTE_REMOVED,
            Kind.INDEX_REMOVED,
            Kind.RETIRED,
        ),
        "removes",
    ),
    **dict.fromkeys((Kind.RENAMED, Kind.CLASS_RENAMED), "renames"),
}


def describe_record_changes(previous: MachineRecord, record: MachineRecord) -> str:
    """Return a text such as "adds command refund, field Order.note", or "" if there is nothing to name."""
    old, new = read_record(previous), read_record(record)
    if old.schema is None or new.schema is None or previous.signature != record.signature:
        return ""
    lists = _changed_calls(previous, record)
    in_force = old.schema.without_retired()
    for change in compare("", in_force, new.schema, old.history, previous.version):
        lists.setdefault(_VERBS.get(change.kind, "changes"), []).append(change.subject)
    lists["records"] = [*_new_defaults(old.defaults, new.defaults)]
    return "; ".join(f"{verb} {_join(names)}" for verb, names in lists.items() if names)


def _changed_calls(previous: MachineRecord, record: MachineRecord) -> dict[str, list[str]]:
    old, new = tree_of(dict(previous.schema)), tree_of(dict(record.schema))
    return {
        "adds": _added_calls(old, new),
        "removes": _added_calls(new, old),
        "retires": [
            f"{part.noun} {part.path.removeprefix(TASK_PREFIX)}"
            for before, part in Pairs(old, new).parts
            if part.retired and not before.retired
        ],
        "changes": [
            f"the type of {part.path.removeprefix(TASK_PREFIX)}"
            for before, part in Pairs(old, new).parts
            if before.members != part.members
        ],
    }


def _added_calls(old: Tree, new: Tree) -> list[str]:
    calls = [describe_call("command", "", name) for name in new.calls if name not in old.calls]
    parts = Pairs(old, new).new_fields()
    return calls + [f"{part.noun} {part.path.removeprefix(TASK_PREFIX)}" for part in parts]


def _new_defaults(old: EncodedDefaults, new: EncodedDefaults) -> Iterator[str]:
    for tag, fields in new.fields.items():
        yield from (
            f"the default of {tag}.{it}" for it in fields if it not in old.fields.get(tag, ())
        )
    yield from (f"the default of {name}" for name in new.attributes if name not in old.attributes)


def _join(names: list[str]) -> str:
    listed = ", ".join(f"{name:.200}" for name in names[:_MAX_LISTED])
    return f"{listed} and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else listed
