"""Name a stored element (*row*) of an attribute in error messages, by its key and never by its value."""

from typing import Any

from mosaik.errors import CodecError
from mosaik.machines.machine.rows.collection import Cell, split_key
from mosaik.machines.machine.rows.store import INDEXED, SORTED
from mosaik.machines.machine.views.access import Access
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


def misfit_error(row: str, fault: str) -> RowDoesNotFit:
    """Return the error for a stored value that blocks an upgrade, because the new schema forbids it."""
    return RowDoesNotFit(
        f"{row} {fault}, which this code does not allow. Change that with a command that "
        "reads no such value, and run `mosaik upgrade`. Or deploy code that allows it, or a "
        "higher version that converts it in migrate()"
    )
