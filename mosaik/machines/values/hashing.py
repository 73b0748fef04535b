"""A hash of a value that does not depend on which of its objects are shared.

Theory of operation
-------------------
A value is hashed from its class and the hashes of its parts, so a reference counts the same as a copy.

A value that leads to a cycle has no such hash. Those values start with equal hashes, and are hashed again
in rounds until no more of them become distinct (color refinement). The result covers each distinct hash
once. The rounds are limited, so it misses a difference that shows only along a longer path of such values,
such as the length of a long doubly linked list of equal items.
"""

from collections.abc import Generator, Iterable
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any, Final

import msgspec

from mosaik.machines.values.capture import release
from mosaik.machines.values.classes import Classes, Header, Layout
from mosaik.machines.values.shapes import ATOMS, FIELDS_SET, Shape
from mosaik.machines.values.stream import pack

_MAX_ROUNDS: Final = 16
#: The most parts that are encoded in one call, during which no other thread runs.
_STEP: Final = 256
#: Yielded after each step. The consumer takes chunks in large batches, and can stop only between two.
_PAUSE: Final = (b"",) * 16

#: The tuple tells a hash from an atom.
_Hash = tuple[bytes]


@dataclass(slots=True)
class _Node:
    """A value that is incomplete or leads to a cycle. A part is an atom, a hash or a node."""

    header: bytes
    layout: Layout
    count: int
    number: int
    parts: list[Any]
    is_cyclic: bool = False
    hash: _Hash = (b"",)

    def next_hash(self) -> _Hash:
        parts = self.parts
        if self.is_cyclic:
            parts = [it.hash if type(it) is _Node else it for it in parts]
        if self.layout.shape.is_unordered:
            # The writer's order depends on sharing within the items.
            parts = [_sum_of_hashes(parts)]
        elif self.layout.shape.is_object:
            # Restoring an unused `Since` field reorders the attributes, and drops it from `FIELDS_SET`.
            named = sorted(zip(self.layout.names, parts, strict=True))
            parts = [part for name, part in named if name != FIELDS_SET]
        hasher = blake2b(self.header, digest_size=16)
        for at in range(0, len(parts), _STEP):
            hasher.update(pack(parts[at : at + _STEP]))
        return (hasher.digest(),)


def _with_sorted_names(encoded: bytes) -> bytes:
    header = msgspec.msgpack.decode(encoded, type=Header)
    return msgspec.msgpack.encode(msgspec.structs.replace(header, names=sorted(header.names)))


def _sum_of_hashes(items: Iterable[Any]) -> int:
    return sum(int.from_bytes(blake2b(pack([it]), digest_size=16).digest()) for it in items)


def hash_value(classes: Classes, batches: Iterable[list[Any]]) -> Generator[bytes, None, bytes]:
    """Return the hash of a new `Writer`'s tokens. It yields empty chunks, at which it can be stopped."""
    headers: list[tuple[bytes, Layout]] = []
    objects: list[_Node | _Hash] = []
    cyclic: list[_Node] = []
    stack: list[_Node] = []
    node = _Node(b"", Layout(Shape(tuple), ()), 1, 0, [])
    for tokens in batches:
        yield from _PAUSE
        for token in tokens:
            if type(token) in ATOMS:
                node.parts.append(token)
            elif len(token) == 1:
                node.parts.append(objects[token[0]])
                node.is_cyclic |= type(node.parts[-1]) is _Node
            else:
                if is_new := isinstance(token[1], bytes):
                    headers.append((_with_sorted_names(token[1]), classes.layout(token[1])))
                header, layout = headers[-1 if is_new else int(token[1])]
                stack.append(node)
                node = _Node(header, layout, token[0], len(objects), [])
                if layout.has_identity:
                    objects.append(node)
            while len(node.parts) == node.count and stack:
                part = node
                node = stack.pop()
                if part.is_cyclic:
                    cyclic.append(part)
                    node.parts.append(part)
                    node.is_cyclic = True
                else:
                    node.parts.append(part.next_hash())
                    release(part.parts)
                    if part.layout.has_identity:
                        objects[part.number] = node.parts[-1]
    release(objects)
    distinct = yield from _refine(cyclic)
    for each in cyclic:  # Otherwise the garbage collector would free them all in one step.
        release(each.parts)
    release(cyclic)
    return pack([node.next_hash(), _sum_of_hashes(distinct)])


def _refine(nodes: list[_Node]) -> Generator[bytes, None, set[_Hash]]:
    """Give the nodes their hashes, and return the distinct ones."""
    distinct: set[_Hash] = set()
    for _ in range(_MAX_ROUNDS):
        hashes: list[_Hash] = []
        for at in range(0, len(nodes), _STEP):
            yield from _PAUSE
            hashes += [it.next_hash() for it in nodes[at : at + _STEP]]
        before = len(distinct)
        distinct.clear()
        for node, new in zip(nodes, hashes, strict=True):
            node.hash = new
            distinct.add(new)
        if len(distinct) == before:
            break
    return distinct
