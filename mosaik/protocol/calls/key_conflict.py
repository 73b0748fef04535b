"""Builds the error for an idempotency key that was reused for a different command.

The group keeps only a hash of the first command. So the caller's process examines the second command for
fields that may have caused the difference.
"""

from collections.abc import Iterator, Mapping
from copy import deepcopy
from itertools import islice
from typing import Any, Final

from msgspec import NODEFAULT

from mosaik.encoding.records import fields_of, is_record
from mosaik.errors import IdempotencyConflict
from mosaik.state_machine.values.copying import copy_value

_CONDITION: Final = "not applied: the idempotency key was used for a different command"
#: The most values to examine, the most of those from one container, and the most fields to name.
_MAX_VALUES: Final = 1000
_MAX_ITEMS: Final = 20
_MAX_NAMES: Final = 10
_CONTAINERS: Final[tuple[type, ...]] = (list, tuple, set, frozenset, Mapping)


def key_conflict(index: int) -> IdempotencyConflict:
    """Return the error for an idempotency key that a different command has used at log index ``index``."""
    return IdempotencyConflict(
        f"{_CONDITION}, at index {index}. Usually a retry has built an argument anew, such as a "
        "random id or the current time. Create such values inside the command, or send the same "
        "ones again. Use a new key for a new command"
    )


def name_generated_fields(result: object, command: object) -> None:
    """If ``result`` is the error for a reused idempotency key, add the likely culprits to its message.

    Those are the command's fields with a default factory, which may give each retry another value.
    """
    if type(result) is not IdempotencyConflict or not str(result).startswith(_CONDITION):
        return
    if names := sorted({*_generated_fields(command)})[:_MAX_NAMES]:
        hint = "These fields have a default factory, which may give each attempt another value"
        result.args = (f"{result}. {hint}: {', '.join(names)}",)


def _generated_fields(command: object) -> Iterator[str]:
    """Yield the names of the fields in a command, at any depth, whose default comes from a factory.

    Fields that hold a container are left out. No factory is called, because that could have side effects.
    """
    values: list[Any] = [command]
    for value in islice(values, _MAX_VALUES):
        cls: type = value.__class__
        if is_record(cls):
            for field in fields_of(cls):
                values.append(part := getattr(value, field.name, None))
                if _is_generated(field.factory) and not isinstance(part, _CONTAINERS):
                    yield f"{cls.__name__}.{field.name}"
        elif issubclass(cls, _CONTAINERS):
            values += islice(value.values() if issubclass(cls, Mapping) else value, _MAX_ITEMS)


def _is_generated(factory: object) -> bool:
    """Return True if a field has a default factory that may give a different value on each call.

    The factories with which mosaik copies a constant default do not count.
    """
    return factory is not NODEFAULT and getattr(factory, "func", None) not in (copy_value, deepcopy)
