"""Formats the change of a row, which is one item of a `Machine`'s attribute, as JSON or as a diff."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from mosaik._util.logging import printable
from mosaik.admin.state import NoValue, RowChange
from mosaik.machines.machine.inspection.text import to_json, value_text
from mosaik.primitives.call_names import NAME_FIELD

if TYPE_CHECKING:
    from mosaik.client.corrections import CorrectedRow


def change_fields(change: RowChange | CorrectedRow) -> dict[str, Any]:
    """Return the JSON fields of a changed row: its attribute, its key, and its values before and after.

    A value that does not exist, such as the value before an insert, is left out.
    """
    values = {"key": change.key, "before": change.before, "after": change.after}
    present = {name: to_json(each) for name, each in values.items() if each is not NoValue.ABSENT}
    return {"attribute": change.attribute, **present}


def format_change(change: RowChange | CorrectedRow) -> list[str]:
    """Format a change as the lines of a diff. Only the parts that have changed are shown."""
    row = change.attribute + ("" if change.key is None else f"[{value_text(change.key)}]")
    before, after = (
        it if type(it) is NoValue else to_json(it) for it in (change.before, change.after)
    )
    lines = [*_diff(row, before, after)]
    return [
        *map(printable, lines or [f"~ {row} differs in a part that is not shown, such as a secret"])
    ]


def _diff(path: str, before: Any, after: Any) -> Iterator[str]:
    """Compare two JSON forms, which unlike the values cannot contain themselves."""
    has_fields = before.__class__ is after.__class__ is dict
    if has_fields and before.get(NAME_FIELD) == after.get(NAME_FIELD):
        for name in before | after:
            step = f".{name}" if name.isidentifier() else f"[{value_text(name)}]"
            yield from _diff(path + step, *(it.get(name, NoValue.ABSENT) for it in (before, after)))
    elif before.__class__ is after.__class__ is list and len(before) == len(after):
        for position, pair in enumerate(zip(before, after, strict=True)):
            yield from _diff(f"{path}[{position}]", *pair)
    elif value_text(before) != value_text(after):  # Python takes 1, 1.0 and True as equal.
        for sign, value in ("-", before), ("+", after):
            if value is not NoValue.ABSENT:
                yield f"{sign} {path} = {value_text(value)}"
