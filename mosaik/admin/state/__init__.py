"""Read the state of a `Machine` and its history, without the application's code.

`StateReader` reads a backup. For a running group, use `Operator.state` and `Operator.state_history`.
"""

from mosaik.admin.state.changes import RowChange
from mosaik.admin.state.reader import StateReader
from mosaik.admin.state.state import AttributeReport, State
from mosaik.machines.machine.inspection.values import EnumMember, NoValue, Record

__all__ = [
    "AttributeReport",
    "EnumMember",
    "NoValue",
    "Record",
    "RowChange",
    "State",
    "StateReader",
]
