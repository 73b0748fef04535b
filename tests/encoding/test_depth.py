"""The limit on the nesting depth of encoded values."""

import random
from collections.abc import Sequence
from typing import Any, cast

import msgspec
import pytest

from mosaik.encoding.depth import MAX_NESTING, is_too_deep

encode = msgspec.msgpack.Encoder().encode


def nested(levels: int, core: Any = 1, *, mapped: bool = False) -> Any:
    value = core
    for _ in range(levels):
        value = {"k": value} if mapped else [value]
    return value


def depth(value: Any) -> int:
    within: list[Any] = []
    if isinstance(value, dict):
        within = list(cast("dict[str, Any]", value).values())
    elif isinstance(value, list):
        within = list(cast("Sequence[Any]", value))
    else:
        return 0
    return 1 + max(map(depth, within), default=0)


CORES: list[Any] = [1, "x" * 500, b"\x91" * 70_000, list(range(40)), [[]] * 300]


@pytest.mark.parametrize("mapped", [False, True])
@pytest.mark.parametrize("core", CORES)
def test_depth_limit_is_exact(core: Any, mapped: bool) -> None:
    within = MAX_NESTING - depth(core)
    assert not is_too_deep(encode(nested(within, core, mapped=mapped)))
    assert is_too_deep(encode(nested(within + 1, core, mapped=mapped)))
    aside = [nested(within, core, mapped=mapped), "after", 1.5, -1, 2**60]
    assert is_too_deep(encode(aside))
    assert not is_too_deep(encode([core, *aside[1:]]))


@pytest.mark.slow
def test_depth_check_agrees_with_the_depth_of_any_value() -> None:
    rng = random.Random(7)
    leaves: list[Any] = [
        None,
        True,
        -5,
        200,
        70_000,
        2**40,
        -(2**40),
        1.5,
        "",
        "é" * 20,
        "x" * 300,
        b"\x91" * 9,
    ]
    leaves += ["y" * 70_000, b"\x80" * 300, b"z" * 70_000, msgspec.msgpack.Ext(5, b"\x91" * 4)]
    leaves += [msgspec.msgpack.Ext(5, b"\x91" * 19), msgspec.msgpack.Ext(5, b"\x91" * 300)]

    def grown(levels: int) -> Any:
        if levels == 0:
            return rng.choice(leaves)
        items = [rng.choice(leaves) for _ in range(rng.choice([0, 1, 15, 20]))]
        items.insert(rng.randint(0, len(items)), grown(levels - 1))
        return items if rng.random() < 0.5 else {str(i): item for i, item in enumerate(items)}

    for _ in range(60):
        value = grown(rng.randint(MAX_NESTING - 3, MAX_NESTING + 3))
        assert is_too_deep(encode(value)) == (depth(value) > MAX_NESTING)


def test_depth_check_leaves_malformed_input_to_the_decoder() -> None:
    rng = random.Random(7)
    for _ in range(200):
        is_too_deep(rng.randbytes(400))
    assert not is_too_deep(b"\xdd\xff\xff\xff\xff" + bytes(200))
    assert not is_too_deep(b"")
