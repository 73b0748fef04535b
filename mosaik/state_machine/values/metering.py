"""Stop saving a value as soon as it is known to exceed a limit in bytes; see `mosaik.encoding.size`."""

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any, Final

from mosaik.encoding.records import fields_of, is_record
from mosaik.encoding.size import ROUGHNESS, close_size, measure, rough_size, too_large
from mosaik.state_machine.values.classes import Classes, has_identity
from mosaik.state_machine.values.shapes import FIELDS_SET, UnsupportedValue, shape_of

#: A writer reports after about this many tokens. They take too little time to check the clock more often.
_REPORTED_TOKENS: Final = 128
#: The whole value is first measured after this many tokens, and again whenever they have grown fourfold.
_MEASURED_TOKENS: Final = 1 << 14
#: That may take one step for this many tokens, so that it costs a small fraction of the writer's time.
_TOKENS_PER_STEP: Final = 64
_HEADER_BYTES: Final = 3

_has_identity: Final = lru_cache(maxsize=1024)(has_identity)


class Meter:
    """Enforces the limits on size and time while a writer turns ``value`` into tokens.

    Counting the tokens is enough for long texts. But a few tuples that each hold the previous one twice make
    millions of small tokens. So the meter also looks ahead, with a walk that visits each object once.

    Attributes:
        due: The number of tokens from which the writer must call `count` again.
    """

    __slots__ = (
        "_check",
        "_classes",
        "_counted",
        "_is_close",
        "_measured",
        "_size",
        "_value",
        "due",
        "limit",
    )

    def __init__(
        self, classes: Classes, value: Any, limit: float, check: Callable[[], None]
    ) -> None:
        self._classes = classes
        self._value = value
        self._check = check
        self.limit = limit
        self.due: int = _REPORTED_TOKENS
        self._measured: int = _MEASURED_TOKENS
        self._counted = self._size = 0
        self._is_close = False

    def count(self, tokens: list[Any]) -> None:
        """Count the latest of the tokens so far. Raise `FrameTooLarge`, or the error of the time limit."""
        self._size += (close_size if self._is_close else rough_size)(tokens[self._counted :])
        if not self._is_close and self._size <= self.limit < self._size * ROUGHNESS:
            self._size, self._is_close = close_size(tokens), True
        if self._size > self.limit:
            raise too_large("it", self._size, self.limit)
        self._counted = len(tokens)
        self.due = self._counted + _REPORTED_TOKENS
        if self._counted > self._measured:
            self._measured = 4 * self._counted
            require_room(self._classes, self._value, self.limit, self._counted // _TOKENS_PER_STEP)
        self._check()

    def size_of(self, tokens: list[Any]) -> int:
        """Return at least the rough size of all the tokens, without counting any of them again."""
        return self._size + rough_size(tokens[self._counted :] if self._counted else tokens)


def require_room(classes: Classes, value: Any, limit: float, steps: float) -> None:
    """Raise `FrameTooLarge` if about ``steps`` objects of a value show that it exceeds ``limit`` bytes."""
    size = measure(
        value,
        limit,
        partial(_saved_parts, classes),
        header_bytes=_HEADER_BYTES,
        is_written_once=_has_identity,
        steps=steps,
    )
    if size > limit:
        raise too_large("it", size, limit)


def _saved_parts(classes: Classes, value: Any) -> Sequence[Any] | int:
    """Return the parts of a value that are saved whatever they hold, or 0 if that is not known."""
    cls = value.__class__
    try:
        if (shape := shape_of(cls)) is None:
            return 0
        names, parts = shape.split(value)
        omitted = {*classes.omitted.get(shape.cls, ()), *_later_fields(cls)}
    except UnsupportedValue, NameError:  # The writer reports it.
        return 0
    if omitted:
        omitted.add(FIELDS_SET)  # It loses their names.
        return [it for name, it in zip(names, parts, strict=True) if name not in omitted]
    return parts


@lru_cache(maxsize=1024)
def _later_fields(cls: Any) -> list[str]:
    return [it.name for it in fields_of(cls) if it.since > 1] if is_record(cls) else []
