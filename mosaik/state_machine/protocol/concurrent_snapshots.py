"""The declaration that a machine's `snapshot` method may run while further commands are applied."""

from collections.abc import Callable, Iterable
from inspect import isfunction
from typing import Any, Final

from mosaik.errors import ConfigError

_MARK: Final = "_mosaik_copies_state"


def copies_state[F: Callable[[Any], Iterable[bytes]]](snapshot: F) -> F:
    """Declare that a `StateMachine.snapshot` method copies the state before it yields its first chunk.

    Commands then continue while a thread takes the other chunks, and each chunk is taken only when the
    snapshot store is ready for it. **The rest of the method must use only the copy**, and no command may
    modify an object in that copy. `mosaik.testing.assert_snapshot_equivalent` tests that.

    The declaration covers this method alone. An override in a subclass needs its own.

    Args:
        snapshot: The method.

    Returns:
        The same method.

    Raises:
        ConfigError: The decorator was put on something other than a method, such as a class.
    """
    function: object = snapshot
    if not isfunction(function):
        raise ConfigError(f"put @copies_state on the method snapshot(), not on {snapshot!r}")
    # The mark names its function, because `functools.wraps` would copy a flag to an override.
    setattr(function, _MARK, function)
    return snapshot


def is_concurrent(snapshot: Callable[[], Iterable[bytes]]) -> bool:
    """Return True if a machine's bound method ``snapshot`` is declared with `copies_state`."""
    function = getattr(snapshot, "__func__", snapshot)
    return getattr(function, _MARK, None) is function
