"""Structure-aware mutations. A well-formed message with one odd value reaches more code than noise."""

import math
from collections.abc import Callable
from random import Random
from typing import Any, Final, cast

import msgspec

__all__ = ["mutate_bytes", "mutate"]

#: Values at and beyond the decoders' limits.
_ODD: Final[tuple[Any, ...]] = (
    *(0, 1, -1, 255, 1 << 31, (1 << 53) + 1, (1 << 62) - 1, 1 << 62, (1 << 63) - 1, (1 << 64) - 1),
    *(-(1 << 63), 1.5, math.nan, math.inf, None, True, False, "", "\0", "x" * 300, "\N{SNOWMAN}"),
    *(b"", bytes(16), bytes(32), bytes(33), b"\xff" * 64, [], {}, [[]], [None] * 300, {"": 0}),
)

Mutator = Callable[[bytes, Random], bytes]


def mutate(data: bytes, rng: Random, mutate_raw: Mutator) -> bytes:
    """Mutate one value in the input if it is JSON or MessagePack, and otherwise some bytes.

    Args:
        mutate_raw: Mutates unstructured bytes.
    """
    form: Any = msgspec.json if data[:1] in (b"{", b"[") else msgspec.msgpack
    if rng.random() < 0.7:
        try:
            tree = form.decode(data)
            if isinstance(tree, list | dict):
                encoded: bytes = form.encode(_mutate_value(cast("Any", tree), rng, mutate_raw))
                return encoded
        except msgspec.MsgspecError, TypeError, ValueError, RecursionError:
            pass
    return mutate_raw(data, rng)


def _mutate_value(value: Any, rng: Random, mutate_raw: Mutator) -> Any:
    if isinstance(value, list | dict) and value and rng.random() < 0.9:
        container = cast("Any", value)
        position = rng.choice(list(container) if isinstance(value, dict) else range(len(container)))
        if rng.random() < 0.1:
            del container[position]
        elif rng.random() < 0.1 and isinstance(value, list):
            container.insert(position, container[position])
        else:
            container[position] = _mutate_value(container[position], rng, mutate_raw)
        return container
    if isinstance(value, bytes) and value and rng.random() < 0.7:
        return mutate(value, rng, mutate_raw)  # it may be a nested message
    return rng.choice(_ODD)


def mutate_bytes(data: bytes, rng: Random) -> bytes:
    """Replace, delete, insert or repeat one to four runs of bytes."""
    result = bytearray(data)
    for _ in range(rng.randint(1, 4)):
        at = rng.randint(0, len(result))
        until = min(len(result), at + rng.choice((1, 1, 1, 2, 4, 8, 40)))
        result[at:until] = rng.choice(
            (
                b"",
                bytes(result[at:until]) * 2,
                rng.randbytes(until - at),
                rng.randbytes(1),
                b"\0" * (until - at),
                b"\xff" * (until - at),
            )
        )
    return bytes(result)
