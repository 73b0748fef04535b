"""The base class of *views*: objects that act as a dict, set, deque or `Table`, but use the stored state.

A view does not derive from the container it stands for, because code in C, such as a JSON encoder, would
read the empty base object. Such code raises `TypeError` instead. Like `weakref.proxy`, a view reports the
real `__class__`, so `isinstance` holds, and it is copied, saved and returned as the real container.

An operation that reads every element anyway runs on a real copy, which makes its answer Python's own.
"""

import dataclasses
import dis
import operator
import re
import sys
from collections.abc import Callable, MutableSequence, MutableSet
from copy import deepcopy
from enum import Flag
from reprlib import recursive_repr
from types import FrameType
from typing import Any, ClassVar, Final

from mosaik.machines.machine.views.elements import Elements
from mosaik.state_machine.protocol.calls import text_of
from mosaik.state_machine.values.keys import (
    MEMBER,
    other_sort_key,
    require_same_key,
    sort_key_of,
    stored_key,
)

#: Matches the errors that C code raises for a view. `json` names the view's `__class__`, and others its type.
_COMPLAINT: Final = re.compile(
    r"(Dict|Counter|Set|Deque|Table)View\b|([dD]ict|Counter) is not JSON"
)
#: The function for the bytecode instruction of each augmented assignment.
_AUGMENTED: Final[dict[bytes, Callable[[Any, Any], Any]]] = {
    bytes([each.opcode, each.arg or 0]): getattr(operator, name)
    for sign, name in {"+": "iadd", "-": "isub", "&": "iand", "|": "ior", "^": "ixor"}.items()
    for each in dis.get_instructions(compile(f"a {sign}= b", "", "exec"))
    if each.opname == "BINARY_OP"
}
_BINARY_OP: Final = dis.opmap["BINARY_OP"]
#: A private function of `dataclasses`. Without it, `asdict` leaves the records in a view unconverted.
_ASDICT: Final[Any] = vars(dataclasses).get("_asdict_inner")


def add_remedy(error: Exception) -> None:
    """Add advice to a `TypeError` that a library raised because it was given a view of rows."""
    if type(error) is TypeError and _COMPLAINT.search(text := text_of(error)):
        error.args = (f"{text}. This attribute of a Machine is a view of rows; pass its copy()",)


def real(value: Any) -> Any:
    """Return a shallow copy of a view as its real container, and any other value as it is."""
    return value.copy() if isinstance(value, ContainerView) else value


def on_copy(operation: Callable[[Any, Any], Any]) -> Any:
    """Return a method that applies a binary operator to real copies of the view and its operand."""

    def method(self: Any, other: Any) -> Any:
        return operation(self.copy(), real(other))

    return method


def reflected(
    operation: Callable[[Any, Any], Any],
    operand: Callable[[Any, Any], Any] = lambda view, _: view.copy(),
) -> Any:
    """Return a reflected operator, such as ``__rsub__``, which Python calls for ``other - view``.

    ``operand(view, other)`` returns the real container that takes the view's place. It is a copy of the
    whole view, unless the operator needs only a part of it.

    A built-in set does not accept a view, so Python falls back to the same method for ``other -= view``.
    That must change ``other`` in place, because a row may hold that very set. The arguments are the same
    in both cases, so the method reads the caller's bytecode instruction to tell them apart. A call of
    `operator.isub` looks like one of `operator.sub`, so both raise `TypeError` if ``other`` is mutable.
    """

    def method(self: Any, other: Any) -> Any:
        frame = calling_frame()
        instruction = frame.f_code.co_code[frame.f_lasti : frame.f_lasti + 2]
        if instruction[0] != _BINARY_OP and _is_modifiable(other):
            raise TypeError(
                f"a function cannot apply an operator to a {other.__class__.__name__} and "
                f"{elements_of(self).where}, which is a view of rows. Pass its copy(), or write "
                "the operator itself"
            )
        return _AUGMENTED.get(instruction, operation)(real(other), operand(self, other))

    return method


def _is_modifiable(operand: object) -> bool:
    return isinstance(operand, MutableSet | MutableSequence)


def calling_frame() -> FrameType:
    """Return the frame that called the current function."""
    return sys._getframe(2)  # pyright: ignore[reportPrivateUsage]


class ContainerView:
    """The base class of the views that present an attribute's stored rows as a Python container.

    `is_indexed` is True if the rows are not sorted by key, as in a dict, so that finding a key
    takes an index.

    Code such as `dataclasses.asdict` calls `type(view)(items)`. That returns an instance of `stands_for`.
    """

    __slots__ = ()
    stands_for: ClassVar[Any]
    is_indexed: ClassVar[bool] = False
    _sort_key_of = staticmethod(sort_key_of)
    _elements: Elements

    def __new__(cls, *arguments: Any, **named: Any) -> Any:
        if not arguments or not isinstance(arguments[0], Elements):
            return cls.stands_for(*arguments, **named)
        return view_of(cls, arguments[0])

    @property  # type: ignore[misc]
    def __class__(self) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride]
        return self._elements.empty.__class__

    def copy(self) -> Any:
        raise NotImplementedError

    def __copy__(self) -> Any:
        return self.copy()

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        # `dataclasses.asdict` ignores `__class__`. It copies a view as an unknown object,
        # which would leave the records in it unconverted. So it gets the real container for another try.
        caller = calling_frame().f_back
        if caller is not None and caller.f_code is getattr(_ASDICT, "__code__", None):
            return _ASDICT(self.copy(), caller.f_locals["dict_factory"])
        return deepcopy(self.copy(), memo)

    def __reduce_ex__(self, protocol: Any) -> Any:
        return self.copy().__reduce_ex__(max(protocol, 2))

    def __len__(self) -> int:
        return self._elements.rows.count

    def __eq__(self, other: Any) -> bool:
        if isinstance(other, self.__class__) and len(self) != len(other):
            return False
        return bool(self.copy() == real(other))

    __hash__: ClassVar[Any] = None

    @recursive_repr()
    def __repr__(self) -> str:
        return repr(self.copy())

    def clear(self) -> None:
        self._elements.clear()

    def _find(self, key: Any) -> Any:
        """Return the position (sort key) at which `key` is stored, or None."""
        elements, sort_key = self._elements, self._sort_key_of(key)
        elements.access.check()
        if (row := elements.rows.get(sort_key)) is None:
            if not isinstance(key, Flag) or (row := elements.rows.get(other_sort_key(key))) is None:
                return None
            return other_sort_key(key) if type(elements.key(row[0])) is type(key) else None
        if MEMBER[0] in sort_key:
            require_same_key(elements.key(row[0]), key)
        return sort_key

    def _add(self, key: Any, value: Any) -> None:
        """Store a key that the container does not have yet, with its value."""
        elements, sort_key = self._elements, self._sort_key_of(key)
        cell = elements.access.encode(stored_key(key, sort_key), f"{elements.where}[key]")
        elements.put(sort_key, cell, value)


def view_of(cls: type[ContainerView], elements: Elements) -> Any:
    """Return a new view of the class `cls` over `elements`. This skips `__init__`, which makes it faster."""
    view: Any = object.__new__(cls)
    view._elements = elements
    return view


def elements_of(view: ContainerView) -> Elements:
    """Return the `Elements` object through which a view reads and writes the stored state.

    It is a function because a method named `elements` would hide `Counter.elements`.
    """
    return view._elements  # pyright: ignore[reportPrivateUsage]
