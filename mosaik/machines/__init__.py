"""The `StateMachine` base class and the built-in state machines."""

from mosaik.machines.counter import Counter
from mosaik.machines.map import Map
from mosaik.machines.noop import NoOp
from mosaik.machines.state_machine import ApplyContext, StateMachine
from mosaik.primitives.hard_state import LogId

__all__ = ["ApplyContext", "Counter", "LogId", "Map", "NoOp", "StateMachine"]
