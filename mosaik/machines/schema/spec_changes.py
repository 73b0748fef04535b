"""Describe the changes between two recorded schemas of a `Machine`, without the application's code."""

from collections.abc import Iterator
from typing import Final

from mosaik.machines.schema.compare import Change, Kind, compare
from mosaik.machines.schema.contents import EncodedDefaults
from mosaik.machines.schema.spec import contents_of
from mosaik.primitives.call_names import TASK_PREFIX
from mosaik.primitives.machine_spec import MachineSpec

_MAX_LISTED: Final = 20
_VERBS: Final = {
    **dict.fromkeys((Kind.CALL_ADDED, Kind.ADDED, Kind.FIELD_ADDED, Kind.INDEX_ADDED), "adds"),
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
    **dict.fromkeys((Kind.CALL_REMOVED, Kind.TASK_REMOVED, Kind.RETIRED_DELETED), "removes"),
    **dict.fromkeys((Kind.RENAMED, Kind.CLASS_RENAMED), "renames"),
}


def describe_spec_changes(previous: MachineSpec, spec: MachineSpec) -> str:
    """Return a text such as "adds command refund, field Order.note", or "" if there is nothing to name."""
    old, new = contents_of(previous), contents_of(spec)
    if old.schema is None or new.schema is None or previous.signature != spec.signature:
        return ""
    lists: dict[str, list[str]] = {"adds": [], "removes": [], "retires": [], "changes": []}
    in_force = old.schema.without_retired()
    changes = compare("", in_force, new.schema, old.history, previous.version)
    for change in sorted(changes, key=lambda each: not each.call):
        verb, subject = _words(change)
        lists.setdefault(verb, []).append(subject)
    lists["records"] = [*_new_defaults(old.defaults, new.defaults)]
    return "; ".join(f"{verb} {_join(names)}" for verb, names in lists.items() if names)


def _words(change: Change) -> tuple[str, str]:
    verb, (tag, path) = _VERBS.get(change.kind, "changes"), change.field
    if tag or not path:
        return verb, change.subject
    noun = "the type of" if verb == "changes" else change.subject.partition(" ")[0]
    verb = "retires" if change.kind is Kind.RETIRED else verb
    return verb, f"{noun} {path.removeprefix(TASK_PREFIX)}"


def _new_defaults(old: EncodedDefaults, new: EncodedDefaults) -> Iterator[str]:
    for tag, fields in new.fields.items():
        yield from (
            f"the default of {tag}.{it}" for it in fields if it not in old.fields.get(tag, ())
        )
    yield from (f"the default of {name}" for name in new.attributes if name not in old.attributes)


def _join(names: list[str]) -> str:
    names = [*dict.fromkeys(names)]
    listed = ", ".join(f"{name:.200}" for name in names[:_MAX_LISTED])
    return f"{listed} and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else listed
