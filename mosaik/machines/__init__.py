"""The base classes of state machines, and the built-in state machines."""

from mosaik.machines.calls import Command, Query
from mosaik.machines.counter import Counter
from mosaik.machines.declarations.methods import command, query
from mosaik.machines.events import Event, EventHistory, EventPage, EventRequest
from mosaik.machines.key_value import KeyValue
from mosaik.machines.machine import Machine
from mosaik.machines.map import Map, string_map
from mosaik.machines.noop import NoOp
from mosaik.machines.state_machine import ApplyContext, Hasher, StateMachine
from mosaik.machines.timers import Timers
from mosaik.primitives.hard_state import LogId

__all__ = [
    "ApplyContext",
    "Command",
    "Counter",
    "Event",
    "EventHistory",
    "EventPage",
    "EventRequest",
    "KeyValue",
    "LogId",
    "Machine",
    "Hasher",
    "Map",
    "NoOp",
    "Query",
    "StateMachine",
    "Timers",
    "command",
    "query",
    "string_map",
]
