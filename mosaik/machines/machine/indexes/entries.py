"""Compute the index entry of a record, and report a duplicate in a unique index."""

from collections.abc import Mapping
from typing import Any

from mosaik.errors import DuplicateKey
from mosaik.machines.machine.indexes.declaration import DeclaredIndex
from mosaik.state_machine.protocol.calls import preview
from mosaik.state_machine.values.keys import table_place_of
from mosaik.state_machine.values.table import Table

#: A place in the index, the key at that place, and the key of the record.
IndexEntry = tuple[bytes, Any, Any]


def entry_of(index: DeclaredIndex, key: Any, record: Any) -> IndexEntry | None:
    """Return None if the record is left out. Raise `TypeError` if a field cannot be a key."""
    parts: list[Any] = []
    try:
        for getter in index.getters:
            if (part := getter(record)) is None:
                return None
            parts.append(part)
        if not index.definition.is_unique:
            parts.append(key)
        indexed = parts[0] if len(parts) == 1 else tuple(parts)
        return table_place_of(indexed), indexed, key
    except (AttributeError, TypeError) as error:
        raise TypeError(
            f"{index.where} cannot hold {index.definition.source}[{preview(key)}]: {error}"
        ) from error


def duplicate_error(index: DeclaredIndex, holder: Any, entry: IndexEntry) -> DuplicateKey:
    """Return the error for an entry whose place the record with the key `holder` has taken."""
    _, value, key = entry
    return DuplicateKey(
        f"{index.where} is unique, but {index.definition.source}[{preview(holder)}] and "
        f"{index.definition.source}[{preview(key)}] both have {preview(value)}. Change or remove one of them",
        index=index.name,
        value=value,
        keys=(holder, key),
    )


def scan(index: DeclaredIndex, source: Mapping[Any, Any]) -> Table[Any, Any]:
    """Return the index of all records as a real table, for a machine that has joined no group."""
    table = Table[Any, Any]()
    for key, record in source.items():
        if (entry := entry_of(index, key, record)) is None:
            continue
        if entry[1] in table:
            raise duplicate_error(index, table[entry[1]], entry)
        table[entry[1]] = key
    return table
