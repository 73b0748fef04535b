"""Derives valid example messages from a codec's type, so new messages are covered automatically."""

from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec import inspect

from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError
from mosaik.protocol.clients.wire import Kind

__all__ = ["encodings"]


def encodings(codec: Codec[Any]) -> Iterator[bytes]:
    """Yield encoded values that together cover every alternative in the codec's type."""
    for tree in _trees(inspect.type_info(codec.of)):
        encoded = msgspec.msgpack.encode(tree)
        codec.decode(encoded)
        yield encoded


def _trees(of: inspect.Type, within: tuple[type, ...] = ()) -> list[Any]:
    """Return example values of a type in their encoded shape: lists, dictionaries and scalars.

    ``within`` has the enclosing structs. A struct does not appear within itself.
    """
    match of:
        case inspect.UnionType():
            return [tree for each in of.types for tree in _trees(each, within)]
        case inspect.StructType() if of.cls in within:
            return []
        case inspect.StructType():
            rows = _rows([field.type for field in of.fields], (*within, of.cls))
            return [tree for row in rows for tree in _valid_structs(of, row)]
        case inspect.NamedTupleType():
            return _rows([field.type for field in of.fields], within)
        case inspect.TupleType():
            return _rows(list(of.item_types), within)
        case inspect.CollectionType():
            items = _trees(of.item_type, within)
            return [items, *([] if of.min_length else [[]])]
        case inspect.DictType():
            return [{key: value for key in _trees(of.key_type) for value in _trees(of.value_type)}]
        case inspect.EnumType():
            # A client never sends that kind, so it is no part of the format.
            unsent = [Kind.UNKNOWN] if of.cls is Kind else []
            return [each.value for each in of.cls if each not in unsent]
        case inspect.LiteralType():
            return list(of.values)
        case _:
            return [_scalar(of)]


def _valid_structs(of: inspect.StructType, row: list[Any]) -> list[Any]:
    """Return a struct with these fields. If they exclude each other, set one optional field at a time."""

    def tree(values: list[Any]) -> Any:
        if of.array_like:
            return [*([] if of.tag is None else [of.tag]), *values]
        tag = {} if of.tag_field is None else {of.tag_field: of.tag}
        return tag | {
            field.encode_name: value for field, value in zip(of.fields, values, strict=True)
        }

    def is_valid(values: list[Any]) -> bool:
        try:
            Codec[Any](of.cls).decode(msgspec.msgpack.encode(tree(values)))
        except CodecError:
            return False
        return True

    if not hasattr(of.cls, "__post_init__") or is_valid(row):
        return [tree(row)]
    defaults = [
        value if field.default is msgspec.NODEFAULT else field.default
        for field, value in zip(of.fields, row, strict=True)
    ]
    variants = ([*defaults[:at], value, *defaults[at + 1 :]] for at, value in enumerate(row))
    return [tree(values) for values in variants if is_valid(values)]


def _rows(kinds: list[inspect.Type], within: tuple[type, ...]) -> list[list[Any]]:
    """Return enough rows of field values to use every alternative of every field."""
    columns = [_trees(kind, within) for kind in kinds]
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
        case inspect.NoneType() | inspect.AnyType() | inspect.RawType():
            return None
        case _:
            raise AssertionError(f"unsupported field type {of}; add an example value here")
