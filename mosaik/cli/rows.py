"""Formats the change of a row, which is one item of a `Machine`'s attribute, as JSON or as a diff."""

from typing import Any

from mosaik._util.logging import printable
from mosaik.admin.state import NoValue, RowChange
from mosaik.admin.state.text import to_json, value_text


def change_fields(change: RowChange) -> dict[str, Any]:
    """Return the JSON fields of a changed row: its attribute, its key, and its values before and after.

    A value that does not exist, such as the value before an insert, is left out.
    """
    values = {"key": change.key, "before": change.before, "after": change.after}
    present = {name: to_json(each) for name, each in values.items() if each is not NoValue.ABSENT}
    return {"attribute": change.attribute, **present}


def format_change(change: RowChange) -> list[str]:
    """Format a change as the lines of a diff."""
    row = change.attribute + ("" if change.key is None else f"[{value_text(change.key)}]")
    return [
        printable(f"{sign} {row} = {value_text(value)}")
        for sign, value in (("-", change.before), ("+", change.after))
        if value is not NoValue.ABSENT
    ]
