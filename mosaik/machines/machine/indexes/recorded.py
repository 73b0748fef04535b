"""The indexes in a `MachineRecord`, and their comparison with the code.

A record has the definition among the kinds of the attribute, as in ``IndexOf('orders', 'customer') | Table``.
To mosaik 0.10, a plain `Table` of that name is thus a narrower type. So it refuses such code too, which as
the leader would let the index go stale.
"""

from collections.abc import Mapping

from mosaik.machines.machine.indexes.declaration import DeclaredAttribute, DeclaredIndex
from mosaik.primitives.machine_record import ROW_SCHEMA, MachineRecord
from mosaik.schema.change import SchemaChange, needs_mark


def _definition_in(kinds: str) -> str:
    return kinds.removesuffix(" | Table") if kinds.startswith("IndexOf(") else ""


def indexes_in_force(
    indexes: Mapping[str, DeclaredIndex], record: MachineRecord, *, has_peers: bool
) -> set[str]:
    """Name the indexes that must be built before a record comes into force.

    A record without a schema keeps no peer's code out, so only a harness may go by its own marks.
    """
    types = dict(record.types)
    if ROW_SCHEMA not in types and not has_peers:
        return {name for name, it in indexes.items() if it.since <= record.version}
    return {name for name, it in indexes.items() if _definition_in(types.get(name, "")) == it.text}


def changed_indexes(
    attributes: Mapping[str, DeclaredAttribute], record: MachineRecord
) -> dict[str, SchemaChange]:
    """Refuse each attribute whose `IndexOf` was added, changed or removed, by name."""
    types, version = dict(record.types), record.version + 1
    changes: dict[str, SchemaChange] = {}
    for name in sorted(attributes.keys() & types.keys()):
        old, new = _definition_in(types[name]), str(attributes[name].index or "")
        if old != new:
            plain = "a plain attribute"
            changes[name] = needs_mark(
                f"{attributes[name].where} was changed from {old or plain} to {new or plain}, but "
                "every leader must maintain it in the same way",
                "Restore it, and declare the new one under another name. To remove the old one, add "
                f"Retired({version}) to its annotation, and declare the machine with version={version}",
            )
    return changes
