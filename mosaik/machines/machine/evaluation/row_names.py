"""Name a row of an attribute in error messages, by its key and never by its value."""

from typing import Any

from mosaik.errors import CodecError
from mosaik.machines.machine.rows.collection import Cell, split_key
from mosaik.machines.machine.rows.store import INDEXED, SORTED
from mosaik.machines.machine.views.access import Access
from mosaik.machines.schema.model import Schema, spell
from mosaik.state_machine.protocol.calls import preview
from mosaik.state_machine.protocol.schema_change import RowDoesNotFit


def describe_row(access: Access, name: str, where: str, sort_key: Any) -> str:
    """Return a text such as "Shop.orders['a']" for the element that is stored at `sort_key`.

    `name` is the attribute's stored name, and `where` its name in messages. If `sort_key` is None, return
    `where`.
    """
    if sort_key is None:
        return where
    collection = access.rows.collections[name]
    key: Any = (collection.get(sort_key) or (None,))[0]
    if type(sort_key) is int and not collection.is_indexed:
        return f"{where}[{sort_key - collection.end(0)}]"
    return describe_key(access, where, INDEXED if collection.is_indexed else SORTED, sort_key, key)


def describe_key(access: Access, where: str, kind: int, sort_key: Any, key: Cell) -> str:
    """Return a text such as "Shop.orders['a']" for a row that need not be stored. `kind` is its head's."""
    if type(sort_key) is int and kind != INDEXED:
        return f"an item of {where}"
    exact = split_key(key)[1] if kind == INDEXED and type(key) is bytes else key
    try:
        return f"{where}[{preview(access.decode(exact, where, False))}]"
    except CodecError:
        return f"{where}[...]"


def misfit_error(row: str, fault: str, earlier: str = "") -> RowDoesNotFit:
    """Return the error for a stored value that blocks an upgrade, because the new schema forbids it.

    `earlier` is the type that the attribute has in force, if the new schema changes it.
    """
    remedy = f". To keep the data as it is, write `{earlier}`" if earlier else ""
    return RowDoesNotFit(
        f"{row} {fault}, which this code does not allow. Change that with a command that "
        "reads no such value, and run `mosaik upgrade`. Or deploy code that allows it, or a "
        f"higher version that converts it in migrate(){remedy}"
    )


def earlier_type(name: str, old: Schema, new: Schema) -> str:
    """Return the annotation of an attribute in the schema `old` if it differs in `new`, or else ""."""
    before, after = old.attributes.get(name), new.attributes.get(name)
    return spell(before.type) if before and after and before.type != after.type else ""
