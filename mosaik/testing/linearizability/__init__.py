"""A linearizability checker for histories of concurrent operations.

Record the operations in a `History`, describe the sequential behavior of one key with a `Model`,
and call `assert_linearizable`. `assert_not_vacuous` verifies that the history could have revealed a
bug.
"""

from __future__ import annotations

from mosaik.testing.linearizability.checker import (
    Failure,
    NotLinearizable,
    Undecided,
    assert_linearizable,
    check_linearizable,
)
from mosaik.testing.linearizability.history import UNKNOWN, History, Operation
from mosaik.testing.linearizability.key_value_model import KeyValueModel
from mosaik.testing.linearizability.map_model import MapModel
from mosaik.testing.linearizability.model import (
    ABSENT,
    ILLEGAL,
    Append,
    CompareExchange,
    Model,
    Read,
    Register,
    Write,
)
from mosaik.testing.linearizability.vacuity import Vacuous, assert_not_vacuous, with_stale_read

__all__ = [
    "ABSENT",
    "ILLEGAL",
    "UNKNOWN",
    "Append",
    "CompareExchange",
    "Failure",
    "History",
    "KeyValueModel",
    "MapModel",
    "Model",
    "NotLinearizable",
    "Operation",
    "Read",
    "Register",
    "Undecided",
    "Vacuous",
    "Write",
    "assert_linearizable",
    "assert_not_vacuous",
    "check_linearizable",
    "with_stale_read",
]
