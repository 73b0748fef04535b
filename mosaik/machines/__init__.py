"""The state machines that applications use: `Machine`, and the built-in `Counter`, `Map` and `KeyValue`.

* `StateMachine` is all that a group needs. It and `NoOp` are defined in `mosaik.state_machine`.
* `machine/` has `Machine`: a plain class whose commands run on the leader alone. The log holds what they
  changed. It is built on the protocol.
* `schema/` describes a `Machine` as plain data, and compares two of its releases.
* `counter`, `map` and `key_value/` are the built-in machines. Each is an ordinary `StateMachine`.

`Machine` and `KeyValue` are imported on first use, so that a group without them does not load them.
"""

from typing import TYPE_CHECKING, Any

from mosaik._util.lazy import import_lazily
from mosaik.machines.counter import Counter
from mosaik.machines.map import Map, string_map
from mosaik.primitives.hard_state import LogId
from mosaik.state_machine.noop import NoOp
from mosaik.state_machine.protocol.calls import Command, Query
from mosaik.state_machine.protocol.concurrent_snapshots import copies_state
from mosaik.state_machine.protocol.context import ApplyContext
from mosaik.state_machine.protocol.events import Event
from mosaik.state_machine.protocol.state_machine import Hasher, StateMachine
from mosaik.state_machine.values.registration import register_type
from mosaik.state_machine.values.table import Table

if TYPE_CHECKING:
    from mosaik.machines.key_value import KeyValue
    from mosaik.machines.machine.base import Machine
    from mosaik.machines.machine.context import MachineContext
    from mosaik.machines.machine.declarations.backfills import Backfill, backfill
    from mosaik.machines.machine.declarations.local import Local
    from mosaik.machines.machine.declarations.methods import command, query
    from mosaik.machines.machine.declarations.tasks import Task, TaskRequest, task
    from mosaik.machines.machine.indexes.declaration import IndexOf
    from mosaik.machines.machine.tasks.retry import Retry
    from mosaik.machines.machine.tasks.run import TaskRun

__all__ = [
    "ApplyContext",
    "Backfill",
    "Command",
    "Counter",
    "Event",
    "Hasher",
    "IndexOf",
    "KeyValue",
    "Local",
    "LogId",
    "Machine",
    "MachineContext",
    "Map",
    "NoOp",
    "Query",
    "Retry",
    "StateMachine",
    "Table",
    "Task",
    "TaskRequest",
    "TaskRun",
    "backfill",
    "command",
    "copies_state",
    "query",
    "register_type",
    "string_map",
    "task",
]

_BACKFILLS = "mosaik.machines.machine.declarations.backfills"
_METHODS = "mosaik.machines.machine.declarations.methods"
_TASKS = "mosaik.machines.machine.declarations.tasks"
_HOMES = {
    "Backfill": _BACKFILLS,
    "backfill": _BACKFILLS,
    "IndexOf": "mosaik.machines.machine.indexes.declaration",
    "KeyValue": "mosaik.machines.key_value",
    "Local": "mosaik.machines.machine.declarations.local",
    "Machine": "mosaik.machines.machine.base",
    "MachineContext": "mosaik.machines.machine.context",
    "command": _METHODS,
    "query": _METHODS,
    "Retry": "mosaik.machines.machine.tasks.retry",
    "Task": _TASKS,
    "TaskRequest": _TASKS,
    "TaskRun": "mosaik.machines.machine.tasks.run",
    "task": _TASKS,
}


def __getattr__(name: str) -> Any:
    return import_lazily(__name__, _HOMES, name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
