"""The base classes of state machines, and the built-in state machines."""

from mosaik.machines.calls import Command, Query
from mosaik.machines.context import MachineContext
from mosaik.machines.counter import Counter
from mosaik.machines.declarations.methods import command, query
from mosaik.machines.events import Event
from mosaik.machines.key_value import KeyValue
from mosaik.machines.machine import Machine
from mosaik.machines.map import Map, string_map
from mosaik.machines.noop import NoOp
from mosaik.machines.state_machine import ApplyContext, Hasher, StateMachine
from mosaik.machines.values.registration import register_type
from mosaik.machines.values.table import Table
from mosaik.primitives.hard_state import LogId

__all__ = [
    "ApplyContext",
    "Command",
    "Counter",
    "Event",
    "KeyValue",
    "LogId",
    "Machine",
    "MachineContext",
    "Hasher",
    "Map",
    "NoOp",
    "Query",
    "StateMachine",
    "Table",
    "command",
    "query",
    "register_type",
    "string_map",
]
