"""Describe a `Machine` from its code, once that is shown to be the code which mosaik 0.12 has recorded.

Theory of operation
-------------------
mosaik 0.12 recorded the state as a `Schema`, and the arguments of calls as text that names no class. It knew
nothing of results, events and rejections, nor of what makes two keys equal. So only the code can supply the
new description. It must match the spec in all that the spec has, because no node will compare the two.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from mosaik.admin.convert.old_formats import (
    NEW_SNAPSHOT,
    RETIRED_PREFIX,
    Inconvertible,
    OldContents,
)
from mosaik.encoding.schema import describe_schema
from mosaik.encoding.wire_type import TAG_FIELD, without_tags
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.schema.calls.tree import Trees
from mosaik.schema.compare import Kind, compare
from mosaik.schema.history import History
from mosaik.schema.model import Schema

#: The JSON object of constraints in the text of an argument. mosaik 0.12 has ignored those of Pydantic.
_CONSTRAINTS: Final = re.compile(r'\{(?:[^"}]|"(?:[^"\\]|\\.)*")*\}')


def describe_unchanged(
    definition: Definition, version: int, calls: Mapping[str, str], old: OldContents
) -> Schema:
    """Return the code's description. Raise `Inconvertible` unless the old spec is of the same code."""
    if definition.version != version:
        raise _other_code(definition, f"it has version {definition.version} instead of {version}")
    untagged = _unrecorded_tags(definition, calls)
    trees = definition.trees(version, untagged)
    for difference in (
        *_state_differences(definition.name, old, trees.schema, version),
        *_call_differences(definition, untagged, trees, calls),
    ):
        raise _other_code(definition, difference)
    return trees.schema


def _other_code(definition: Definition, difference: str) -> Inconvertible:
    return Inconvertible(
        f"{definition.name} is not the code that the group has recorded: {difference}. Convert with "
        "the code that ran last, and add only events= and rejections= to it. If this is that code, no "
        f"snapshot covers its last upgrade. {NEW_SNAPSHOT}"
    )


def _unrecorded_tags(definition: Definition, calls: Mapping[str, str]) -> frozenset[str | int]:
    """Return the tags that the calls have never had; see `mosaik.schema.calls.tags`."""
    untagged = frozenset[str | int]()
    while found := {
        layout.tag
        for path, part in definition.trees(definition.version, untagged).commands.parts.items()
        for layout in part.records
        if layout.tag is not None and layout.tag_field == TAG_FIELD
        if path in calls and f"{path}.{layout.tag}" not in calls
    }.difference(untagged):
        untagged |= found  # The paths within those classes are then others.
    return untagged


def _state_differences(name: str, old: OldContents, new: Schema, version: int) -> Iterator[str]:
    before, after = old.state.without_retired(), new.state.without_retired()
    for change in compare(name, before, after, History(), version):
        if change.kind not in (Kind.KEY_EQUALITY, Kind.RENAMED):
            yield f"{change.subject} differs"
    for tag, enum in old.call_enums.items():
        members = new.classes.get(tag, enum).members
        if {key: replace(it, compares_as="") for key, it in members.items()} != enum.members:
            yield f"the members of {new.label(tag)} differ"


def _call_differences(
    definition: Definition, untagged: frozenset[str | int], trees: Trees, calls: Mapping[str, str]
) -> Iterator[str]:
    own: dict[str, str] = {}
    for handler in (definition.commands | definition.task_handlers).values():
        if handler.method.name in trees.commands.calls:
            own |= describe_schema(without_tags(handler.call_type, untagged), definition.version)
    for path, part in trees.commands.parts.items():
        if part.retired is not None:
            own[RETIRED_PREFIX + path] = calls.get(RETIRED_PREFIX + path, "retired")
    for path in sorted(own.keys() | calls.keys()):
        ours = own.get(path, "absent")
        if calls.get(path, "absent") not in (ours, _CONSTRAINTS.sub("", ours)):
            yield f"{path!r:.200} is {ours:.200} instead of {calls.get(path, 'absent'):.200}"
