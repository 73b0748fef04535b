"""The arguments and fields of calls that are marked with `Retired()`, or were until their line was deleted.

Theory of operation
-------------------
A retired part stays in the schema, and gets one more item there, its `Retirement`. Once that item is
recorded, the part can have only its default.

The line may then be deleted. But timers, tasks and older callers still hold the part, and so do the
fingerprints of idempotency keys. The record therefore keeps the items of the part for good, beside the schema
on which members agree; see `recorded_calls`. Code without the line drops the part before it decodes a call.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from mosaik.primitives.machine_record import MachineRecord
from mosaik.schema.calls.tree import RETIRED_PREFIX, Pairs, Part, Tree, tree_of
from mosaik.schema.recorded import read_record


def recorded_calls(record: MachineRecord) -> dict[str, str]:
    """Return the schema of the calls in a record, including the deleted parts."""
    return dict(record.schema) | read_record(record).history.deleted_arguments


def deleted_items(recorded: Mapping[str, str], code: Mapping[str, str]) -> dict[str, str]:
    """Return the items of the retired parts that ``code`` lacks, with their paths in that schema."""
    items: dict[str, str] = {}
    for old, new in Pairs(tree_of(recorded), tree_of(code)).records:
        for name, part in old.fields.items():
            if part.retired is None or name in new.fields:
                continue
            path = f"{new.path}.{name}"
            items[RETIRED_PREFIX + path] = str(replace(part.retired, is_deleted=True))
            for inner, shape in recorded.items():
                if inner == part.path or inner.startswith((f"{part.path}.", f"{part.path}[")):
                    items[path + inner.removeprefix(part.path)] = shape
    return dict(sorted(items.items()))


def retired_defaults(tree: Tree) -> dict[Part, bytes]:
    """Return the only value that each retired part may have. It is empty if the part must be absent."""
    return {part: part.retired.default for part in tree.parts.values() if part.retired is not None}
