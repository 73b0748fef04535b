"""Shorten a value whose `repr` would be huge, because a message shows only the start of that text."""

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from mosaik.encoding.size import measure
from mosaik.state_machine.values.shapes import ATOMS, UnsupportedValue, shape_of

#: A smaller value is left as it is, so that a class's own `__repr__` sees all of it.
_WHOLE_BYTES: Final = 16 << 20
#: No message shows more characters of a value.
_SHOWN: Final = 4096
#: Any other collection becomes a list or a dict.
_KEPT_CLASSES: Final[frozenset[Any]] = frozenset((tuple, set, frozenset, deque))


def shortened(value: Any) -> Any:
    """Return the value or, if it is huge, a copy without the items that its `repr` would not begin with."""
    if type(value) in ATOMS or measure(value, _WHOLE_BYTES, _shown_parts) <= _WHOLE_BYTES:
        return value
    return _Shortener().cut(value)


def shortened_arguments(error: BaseException) -> tuple[Any, ...]:
    """Return the `args` of an exception, shortened if its text is made of them."""
    is_shown = type(error).__str__ in (BaseException.__str__, KeyError.__str__)
    arguments: tuple[Any, ...] = shortened(error.args) if is_shown else error.args
    return arguments


def shorten_error(error: BaseException) -> None:
    """Shorten the `args` of an exception in place, before a log formats it."""
    object.__setattr__(error, "args", shortened_arguments(error))  # It may be a frozen dataclass.


def _shown_parts(value: Any) -> Sequence[Any] | int:
    try:
        shape = shape_of(value.__class__)
        return 1 if shape is None or shape.is_scalar else shape.split(value)[1]
    except UnsupportedValue:
        return 1


class _Shortener:
    def __init__(self) -> None:
        #: At least how many characters are still to be shown.
        self._left: int = _SHOWN

    def cut(self, value: Any) -> Any:
        cls: Any = value.__class__
        if self._left < 0 and cls not in ATOMS:
            return ...
        self._left -= 1 + (len(value) if cls is str or cls is bytes else 0)
        if cls in ATOMS or (shape := shape_of(cls)) is None or shape.is_scalar:
            return value
        if dict in cls.__mro__:
            pairs = [(self.cut(key), self.cut(it)) for key, it in value.items() if self._left >= 0]
            return dict(pairs)
        try:
            names, parts = shape.split(value)
        except UnsupportedValue:
            return value
        if names:
            is_created = shape.is_mutable or shape.is_object
            cut = [
                it if name[:2] == "__" else self.cut(it)
                for name, it in zip(names, parts, strict=True)
            ]
            return shape.build(shape.new() if is_created else None, names, cut)
        kept = [self.cut(it) for it in parts if self._left >= 0]
        return value.__class__(kept) if cls in _KEPT_CLASSES else kept
