"""The `Model` protocol, which tells the linearizability checker how an object behaves sequentially.

`MapModel` is the model of `mosaik.machines.Map`.
"""

from collections.abc import Hashable
from typing import Any, Final, Protocol

from mosaik.machines import Map
from mosaik.testing.linearizability.history import UNKNOWN


class _Illegal:
    """The type of `ILLEGAL`."""

    def __repr__(self) -> str:
        return "refused"

    def __reduce__(self) -> str:
        return "ILLEGAL"


#: The value that `Model.step` returns if an operation cannot have the given output.
ILLEGAL: Final[Any] = _Illegal()


class Model[S: Hashable](Protocol):
    """The sequential behavior of the object under one key.

    States must be hashable and immutable. States that behave alike should compare equal.
    """

    def initial(self, key: Hashable) -> S:
        """Return the state of a key before any operation."""
        ...

    def step(self, state: S, input: Any, output: Any) -> S:
        """Apply one operation to a state.

        Args:
            state: The state before the operation. It must not be modified.
            input: The command or query.
            output: The result that the client observed. `UNKNOWN` must be accepted in every state.

        Returns:
            The state after the operation, or `ILLEGAL` if it cannot return `output` in `state`.
        """
        ...


class MapModel:
    """A `Model` of one key of a `Map`. The state is the value, or None if the key is absent.

    The inputs are `Map.Get`, `Map.Insert`, `Map.Remove` and `Map.Exchange`, and the outputs are
    their results. Commands and queries that span all keys are not supported.
    """

    def initial(self, key: Hashable) -> Any:
        """Return None, because every key starts absent."""
        del key

    def step(self, state: Any, input: Any, output: Any) -> Any:
        """Return the next state, or `ILLEGAL`. See `Model.step`."""
        match input:
            case Map.Get():
                result, after = state, state
            case Map.Insert():
                result, after = state, input.value
            case Map.Remove():
                result, after = state, None
            case Map.Exchange():
                result = state == input.expected
                after = input.new if result else state
            case _:
                raise TypeError(f"{input!r} is not an operation on one key of a Map")
        return after if output is UNKNOWN or _is_equal(output, result) else ILLEGAL


def _is_equal(output: Any, result: Any) -> bool:
    # NaN does not equal itself, but it is a valid value to read.
    return bool(output == result or (output != output and result != result))
