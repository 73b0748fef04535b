"""A `Model` of a register, for the checker's own tests and for histories that other systems recorded."""

from collections.abc import Hashable
from typing import Any, Final, NamedTuple

from mosaik.testing.linearizability import ILLEGAL, UNKNOWN


class _Absent:
    """The type of `ABSENT`. It is a singleton, even after copying or pickling."""

    def __repr__(self) -> str:
        return "absent"

    def __reduce__(self) -> str:
        return "ABSENT"


#: The value of a register that was never written.
ABSENT: Final[Any] = _Absent()


class Read(NamedTuple):
    """A `Register` operation whose output is the current value."""


class Write(NamedTuple):
    """A `Register` operation that sets the value. Its output is ignored."""

    value: Hashable


class CompareExchange(NamedTuple):
    """A `Register` operation that writes `new` if the value is `expected`. Its output is whether it did."""

    expected: Hashable
    new: Hashable


class Append(NamedTuple):
    """A `Register` operation that appends to a string value. Its output is ignored."""

    text: str


class Register:
    """A `Model` of a single value, with the operations `Read`, `Write`, `CompareExchange` and
    `Append`.

    Args:
        initial: The initial value of every key.
    """

    def __init__(self, initial: Hashable = ABSENT) -> None:
        self._initial = initial

    def initial(self, key: Hashable) -> Hashable:
        """Return the initial value."""
        del key
        return self._initial

    def step(self, state: Hashable, input: Any, output: Any) -> Any:
        """Return the next state, or `ILLEGAL`. See `Model.step`."""
        match input:
            case Read():
                return state if output is UNKNOWN or output == state else ILLEGAL
            case Write(value):
                return value
            case Append(text):
                return f"{'' if state is ABSENT else state}{text}"
            case CompareExchange(expected, new):
                done = state == expected
                if output is not UNKNOWN and output is not done:
                    return ILLEGAL
                return new if done else state
            case _:
                raise TypeError(f"{input!r} is not a register operation")
