"""Decide whether a subclass of a built-in machine may use the `snapshot` that it inherits."""

from collections.abc import Collection
from typing import Final

#: A class that defines one of these may keep state that an inherited `snapshot` omits.
_STATE_CHANGERS: Final = ("apply", "apply_batch", "reset")


def has_complete_snapshots(machine: object, built_in: type, attributes: Collection[str]) -> bool:
    """Return False if a subclass may have state that the `snapshot` method which it inherits would omit.

    ``built_in`` is the built-in machine class, and ``attributes`` are the instance attributes that it sets.
    """
    classes = type(machine).__mro__
    provider = next(each for each in classes if "snapshot" in vars(each))
    for each in classes[: classes.index(provider)]:
        if vars(each).get("__slots__") or any(name in vars(each) for name in _STATE_CHANGERS):
            return False
    # `Map[str, int](...)` sets `__orig_class__`.
    return provider is not built_in or vars(machine).keys() <= {*attributes, "__orig_class__"}
