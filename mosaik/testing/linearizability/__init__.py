"""A linearizability checker for histories of concurrent operations.

Record the operations in a `History`, describe the sequential behavior of one key with a `Model`,
and call `assert_linearizable`.
"""

from mosaik.testing.linearizability.checker import (
    Failure,
    NotLinearizable,
    Undecided,
    Vacuous,
    assert_linearizable,
    check_linearizable,
)
from mosaik.testing.linearizability.history import UNKNOWN, History, Operation
from mosaik.testing.linearizability.model import ILLEGAL, MapModel, Model

__all__ = [
    "ILLEGAL",
    "UNKNOWN",
    "Failure",
    "History",
    "MapModel",
    "Model",
    "NotLinearizable",
    "Operation",
    "Undecided",
    "Vacuous",
    "assert_linearizable",
    "check_linearizable",
]
