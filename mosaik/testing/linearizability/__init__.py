"""A linearizability checker for histories of concurrent operations.

Record the operations in a `History`, describe the sequential behavior of one key with a `Model`,
and call `assert_linearizable`. `assert_not_vacuous` verifies that the history could have revealed a
bug.
"""

from mosaik.testing.linearizability.checker import (
    Failure,
    NotLinearizable,
    Undecided,
    assert_linearizable,
    check_linearizable,
)
from mosaik.testing.linearizability.history import UNKNOWN, History, Operation
from mosaik.testing.linearizability.model import ILLEGAL, KeyValueModel, MapModel, Model
from mosaik.testing.linearizability.vacuity import Vacuous, assert_not_vacuous

__all__ = [
    "ILLEGAL",
    "UNKNOWN",
    "Failure",
    "History",
    "KeyValueModel",
    "MapModel",
    "Model",
    "NotLinearizable",
    "Operation",
    "Undecided",
    "Vacuous",
    "assert_linearizable",
    "assert_not_vacuous",
    "check_linearizable",
]
