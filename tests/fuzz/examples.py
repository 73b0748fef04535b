"""Derives valid example messages from a codec's type, so new messages are covered automatically."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec import inspect

from mosaik.primitives.encoding.codec import Codec

__all__ = ["encodings"]


def encodings(codec: Codec[Any]) -> Iterator[bytes]:
    """Yield encoded values that together cover every alternative in the codec's type."""
    for tree in _trees(inspect.type_info(codec.of)):
        encoded = msgspec.msgpack.encode(tree)
        codec.decode(encoded)
        yield encoded


def _trees(of: inspect.Type) -> list[Any]:
    """Return example values of a type in their encoded shape: lists, dictionaries and scalars."""
    match of:
        case inspect.UnionType():
            return [tree for each in of.types for tree in _trees(each)]
        case inspect.StructType():
            rows = _rows([field.type for field in of.fields])
            if of.array_like:
                return [[*([] if of.tag is None else [of.tag]), *row] for row in rows]
            names = [field.encode_name for field in of.fields]
            return [dict(zip(names, row, strict=True)) for row in rows]
        case inspect.NamedTupleType():
            return _rows([field.type for field in of.fields])
        case inspect.TupleType():
            return _rows(list(of.item_types))
        case inspect.CollectionType():
            items = _trees(of.item_type)
            return [items, *([] if of.min_length else [[]])]
        case inspect.DictType():
            return [{key: value for key in _trees(of.key_type) for value in _trees(of.value_type)}]
        case inspect.EnumType():
            return [each.value for each in of.cls]
        case _:
            return [_scalar(of)]


def _rows(kinds: list[inspect.Type]) -> list[list[Any]]:
    """Return enough rows of field values to use every alternative of every field."""
    columns = [_trees(kind) for kind in kinds]
    count = max(map(len, columns), default=1)
    return [[column[row % len(column)] for column in columns] for row in range(count)]


def _scalar(of: inspect.Type) -> Any:
    match of:
        case inspect.IntType():
            return max(1, of.ge or 0)
        case inspect.FloatType():
            return 0.5
        case inspect.BytesType():
            return b"\x07" * (of.min_length or 16)
        case inspect.StrType():
            return "text"
        case inspect.BoolType():
            return True
        case inspect.CustomType():  # an identifier
            return b"\x07" * 32
        case inspect.NoneType():
            return None
        case _:
            raise AssertionError(f"unsupported field type {of}; add an example value here")
