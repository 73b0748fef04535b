"""Maintain the indexes that the log's schema has, even if the leader's code lacks or redefines them.

So a release can remove or change an index while other members still read it.
"""

from typing import Any

from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.indexes.declaration import DeclaredIndex, maintained_index
from mosaik.machines.machine.indexes.fields import Getter, getter_along
from mosaik.machines.schema.model import Attribute


def undeclared_indexes(state: DeclaredState, schema: RowSchema) -> dict[str, DeclaredIndex]:
    """Return the indexes in the log's schema that this code lacks, or defines in another way."""
    return {
        name: maintained_index(
            name,
            attribute.label or name,
            index,
            (getter_along(it, [_getter(schema, step) for step in it.steps]) for it in index.paths),
            getattr(state.attributes.get(index.source), "of", Any),
        )
        for name, attribute in schema.stored.attributes.items()
        if (index := attribute.index)
        and index != schema.code.attributes.get(name, Attribute()).index
    }


def _getter(schema: RowSchema, stored_name: str) -> Getter:
    names = {it.cls: it.field.name for it in schema.fields() if it.field.stored_name == stored_name}

    def get(record: Any) -> Any:
        name = names.get(record.__class__)
        return record.get(stored_name) if name is None else getattr(record, name)

    return get
