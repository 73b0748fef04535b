"""Bugs that tests patch into the storage framework, to show that the conformance rules catch them.

Each bug replaces functions by name in this process, and states the rule that must fail and a part
of its message. Bugs in an engine are modelled by the backends in `tests/testing/storage/mutants`.
"""

from tests.planting import registered

from . import group, hard_state, log, store
from .bug import StorageBug

BUGS = registered(StorageBug)

__all__ = ["BUGS", "StorageBug", "group", "hard_state", "log", "store"]
