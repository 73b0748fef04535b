"""The canonical encoding, by which an idempotency key recognizes its command."""

import subprocess
import sys

import pytest

from mosaik.encoding.codec import Codec


@pytest.mark.slow
def test_canonical_encoding_is_equal_in_every_process() -> None:
    """The iteration order of a set depends on the process's hash seed."""
    program = """
import enum, msgspec, os
from dataclasses import dataclass
from typing import ClassVar
from mosaik.encoding.codec import Codec

Right = enum.Enum("Right", {name: name for name in "abcdefgh"})
class Name(msgspec.Struct, frozen=True, array_like=True):
    text: str
@dataclass(frozen=True, slots=True)
class Grant:
    known: ClassVar[set[int]] = {os.getpid()}
    rights: frozenset[Right]
class Command(msgspec.Struct, rename="camel", tag="command"):
    by_number: dict[int, frozenset[str]]
    grants: list[Grant]

texts = [str(number) for number in range(50)]
words = set(texts)
values = {
    tuple[set[str], dict[str, int]]: (words, dict.fromkeys(words, 1)),
    frozenset[Right]: frozenset(Right),
    frozenset[Name]: frozenset(map(Name, words)),
    frozenset[str | int]: frozenset([*words, 1, 2, 3]),
    frozenset[frozenset[str]]: frozenset(frozenset([word]) for word in words),
    dict[Right, int]: dict.fromkeys(frozenset(Right), 1),
    tuple[dict[int, int], frozenset[str]]: ({1: 1}, frozenset(words)),
    dict[frozenset[str], int]: {frozenset(texts[at : at + 5]): at for at in range(0, 50, 5)},
    list[str]: words,
    Command: Command({2: frozenset(words), 1: frozenset()}, [Grant(frozenset(Right))]),
}
for of, value in values.items():
    codec = Codec(of)
    encoded = codec.encode_canonical(value)
    assert of == list[str] or codec.decode(encoded) == value
    print(encoded.hex())
"""
    found = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={"PYTHONHASHSEED": seed},
            capture_output=True,
            check=True,
        ).stdout
        for seed in ("1", "2")
    }
    assert len(found) == 1
    numbered: Codec[dict[int, int]] = Codec(dict[int, int])
    assert numbered.encode_canonical({2: 1, 1: 2}) == numbered.encode_canonical({1: 2, 2: 1})
    for count in (15, 16, 1 << 16):
        many = {number: number for number in range(count)}
        assert numbered.decode(numbered.encode_canonical(many)) == many
