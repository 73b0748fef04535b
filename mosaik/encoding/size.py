"""Find out that a value is too large for a limit, without building its encoding.

Theory of operation
-------------------
A value may refer to one object many times, and its encoding repeats that object each time. So a few
kilobytes can stand for gigabytes, and an encoder cannot be stopped halfway.

Every size here is a lower bound, so a value that fits is never refused. The caller still checks the length of
what it has built. A first, rough count takes one byte for each character of a text, and one for a number.
That is cheap, and enough for most values. Only a value near its limit gets a second, closer count.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from datetime import date, datetime
from math import inf
from operator import length_hint
from typing import Any, Final
from uuid import UUID

import msgspec

from mosaik.errors import FrameTooLarge

#: The classes that MessagePack holds as they are.
ATOMS: Final = frozenset((type(None), bool, int, float, str, bytes))
#: The classes whose length is their rough size.
TEXTS: Final = frozenset((str, bytes, bytearray))
#: The usual classes whose values are too small to count.
SHORT: Final = (ATOMS - TEXTS) | {UUID, date, datetime}
#: No larger result is kept for a retry, and no command builds more. It is four times a log entry.
#: Limit: The rows and tasks that a running command builds
#: Value: {MAX_BUILT_BYTES:size}
#: Beyond it: The command fails at once, even if it would remove some of them again.
#: Remedy: Split the command.
#: Note: mosaik counts the bytes of arguments, results, rejections, rows and events before it encodes them.
#:     So it refuses a list of 5,000 references to one long text without building that gigabyte.
MAX_BUILT_BYTES: Final = 64 << 20
#: The most bytes that stand behind one byte of a rough size, as for a float.
ROUGHNESS: Final = 9
#: A value of at most this rough size is simply encoded, because that cannot take much memory.
SMALL_BYTES: Final = 256 << 10
#: Atoms up to this rough size are counted by encoding them.
_PIECE_BYTES: Final = 1 << 20
#: So many atoms take about as long to count as one container.
_ATOMS_PER_STEP: Final = 32

_encode: Final = msgspec.msgpack.Encoder().encode

#: Returns the parts that the encoding of a value has, or the size of a value without parts.
type PartsOf = Callable[[Any], Sequence[Any] | int]


def too_large(what: str, size: int, limit: float, remedy: str = "") -> FrameTooLarge:
    """Return the error for a value whose count was stopped at ``size`` bytes."""
    message = f"{what} takes at least {size} bytes; the limit is {limit}"
    return FrameTooLarge(f"{message}. {remedy}" if remedy else message)


def rough_size(atoms: Sequence[Any]) -> int:
    """Return the rough size of encoded atoms. Anything else among them counts as one byte."""
    size = len(atoms)
    for atom in atoms:  # This is faster than `length_hint`, which is slow for a number.
        if type(atom) in TEXTS:
            size += len(atom)
    return size


def size_if_atoms(parts: Collection[Any]) -> int | None:
    """Return `rough_size` if all parts are atoms, and otherwise None. It takes one pass for both."""
    size = len(parts)
    for part in parts:
        if (cls := type(part)) is int:  # pyright: ignore[reportUnknownVariableType]
            continue
        if cls is str or cls is bytes:
            size += len(part)
        elif cls not in ATOMS:
            return None
    return size


def close_size(atoms: Sequence[Any]) -> int:
    """Return nearly the exact size of encoded atoms, or less if that is beyond `MAX_BUILT_BYTES`."""
    if (size := rough_size(atoms)) > MAX_BUILT_BYTES:
        return size
    if size <= _PIECE_BYTES:
        try:
            return len(_encode(atoms)) - (1 if len(atoms) < 16 else 5)
        except OverflowError, UnicodeError:
            return sum(map(_size_of_atom, atoms))
    if (middle := len(atoms) // 2) == 0:
        return _size_of_atom(atoms[0])
    size = close_size(atoms[:middle])
    return size if size > MAX_BUILT_BYTES else size + close_size(atoms[middle:])


def _size_of_atom(atom: Any) -> int:
    if type(atom) is int:
        return 1 + atom.bit_length() // 8
    if type(atom) is str and not atom.isascii():
        return 1 + len(atom.encode(errors="surrogatepass"))
    return 1 + length_hint(atom)


def size_against(atoms: Sequence[Any], limit: float) -> int:
    """Return the size of encoded atoms, as closely as a comparison with ``limit`` needs it."""
    size = rough_size(atoms)
    return close_size(atoms) if size <= limit < size * ROUGHNESS else size


def measure(
    value: Any,
    limit: float,
    parts_of: PartsOf,
    *,
    header_bytes: int = 1,
    is_written_once: Callable[[Any], bool] | None = None,
    steps: float = inf,
) -> int:
    """Return the size of an encoded value, as closely as a comparison with ``limit`` needs it.

    Each object is visited once, however often it occurs, and the count stops beyond ``limit``.

    Args:
        value: Any value that is not an atom.
        limit: The size in bytes that the caller compares the result with.
        parts_of: Takes apart whatever is not an atom.
        header_bytes: The least bytes in front of a value's parts.
        is_written_once: Returns True for a class whose instances the encoding refers back to.
        steps: The count also stops after about this many objects.
    """
    size = _count(value, limit, parts_of, header_bytes, is_written_once, steps, rough_size)
    if size <= limit < size * ROUGHNESS:
        return _count(value, limit, parts_of, header_bytes, is_written_once, steps, close_size)
    return size


def _count(
    value: Any,
    limit: float,
    parts_of: PartsOf,
    header_bytes: int,
    is_written_once: Callable[[Any], bool] | None,
    steps: float,
    size_of: Callable[[Sequence[Any]], int],
) -> int:
    #: By its id, each object and what a further occurrence of it adds. The object keeps its id in use.
    seen: dict[int, tuple[Any, int]] = {}
    stack: list[tuple[Any, Iterator[Any], int]] = []
    #: `repeated` is the part of `total` that a further occurrence of the current object would add again.
    total = repeated = 0
    remaining: Iterator[Any] = iter((value,))
    while True:
        for part in remaining:
            inner: Sequence[Any] = ()
            if (known := seen.get(id(part))) is not None:
                size = again = known[1]
            elif isinstance(parts := parts_of(part), int):
                size = again = parts
            else:
                steps -= len(parts) // _ATOMS_PER_STEP
                if not ATOMS.issuperset(map(type, parts)):
                    inner = [it for it in parts if type(it) not in ATOMS]
                    parts = [it for it in parts if type(it) in ATOMS]
                size = header_bytes + size_of(parts)
                again = (
                    0 if inner or (is_written_once and is_written_once(part.__class__)) else size
                )
                seen[id(part)] = part, again
            total += size
            steps -= 1
            if total > limit or steps < 0:
                return total
            if inner:
                stack.append((part, remaining, repeated))
                remaining, repeated = iter(inner), size
                break
            repeated += again
        else:
            if not stack:
                return total
            part, remaining, before = stack.pop()
            if is_written_once and is_written_once(part.__class__):
                repeated = 0
            seen[id(part)] = part, repeated
            repeated += before
