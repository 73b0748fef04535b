"""Decodes requests from JSON or protobuf, and refuses those whose meaning would have to be guessed.

protobuf's own parsers are too lenient. `json_format` skips the characters that are not base64, and can ignore
unknown fields only together with unknown enum names, which then mean the first value. The binary parser takes
a field of the wrong type for an unknown one. Unknown fields are ignored as in etcd, because newer clients
send them. No error quotes a value, which may be a secret.
"""

import json
import re
from binascii import a2b_base64
from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, Final, NoReturn, cast

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from mosaik.etcd.encoding import Fields
from mosaik.etcd.messages import Message

#: The most values of a request that are examined one by one. Each takes a few microseconds.
MAX_VALUES: Final = 8192
#: The deepest nesting of messages, as in protobuf's binary parser.
_MAX_DEPTH: Final = 100
_MAX_UNKNOWN_BYTES: Final = 16 << 10
_DECIMAL: Final = re.compile(r" *-?(0|[1-9][0-9]*) *")


class Malformed(Exception):
    """A request cannot be decoded. The text says where and why."""


def decode_protobuf(cls: Any, data: bytes) -> Message:
    """Return a message of class ``cls``, or raise `Malformed`."""
    try:
        message = cls.FromString(data)
    except DecodeError as error:
        raise Malformed(str(error)) from error
    message.DiscardUnknownFields()
    if message.ByteSize() != len(data):
        _check_unknown_fields(cls.FromString(data), message.ByteSize())
    return message


def _check_unknown_fields(request: Message, known_bytes: int) -> None:
    unknown = request.ByteSize() - known_bytes
    if not unknown:  # The client has only spelled out default values.
        return
    if unknown > _MAX_UNKNOWN_BYTES:
        raise Malformed(f"{unknown} bytes are in unknown fields")
    for count, message in enumerate(_messages_in(request)):
        if count > MAX_VALUES:
            raise Malformed("the request has too many parts")
        for each in cast("Any", UnknownFieldSet(message)):
            if field := message.DESCRIPTOR.fields_by_number.get(each.field_number):
                raise Malformed(f"the field {field.name} has the wrong wire type")


def _messages_in(message: Message) -> Iterator[Message]:
    yield message
    for field, value in message.ListFields():
        if field.message_type is not None:
            for each in value if field.is_repeated else [value]:
                yield from _messages_in(each)


def decode_json(cls: Any, data: bytes | bytearray, *, is_complete: bool) -> tuple[Message, int]:
    """Return the first message in ``data`` and the offset of its end, or raise `Malformed`.

    The message is None if the rest of it may still arrive.
    """
    text = data.decode(errors="surrogateescape")  # The last character may be incomplete.
    try:
        value, end = _JSON.raw_decode(text, len(text) - len(text.lstrip(" \t\r\n")))
        message = cls() if value is None else cls(**_fields(cls.DESCRIPTOR, value, "request"))
    except json.JSONDecodeError as error:
        is_cut_off = error.msg.startswith("Unterminated string") or "}" not in text[error.pos :]
        if is_cut_off and not is_complete:
            return None, 0
        raise Malformed(f"the request is not JSON: {error}") from error
    except (ValueError, RecursionError) as error:
        raise Malformed("the request has a number or a nesting beyond the limits") from error
    return message, len(data) - len(text[end:].encode(errors="surrogateescape"))


def _refuse_constant(name: str) -> NoReturn:
    raise Malformed(f"{name} is not JSON")


#: An object becomes a tuple of pairs, which keeps a name that occurs twice.
_JSON: Final = json.JSONDecoder(object_pairs_hook=tuple, parse_constant=_refuse_constant)


@cache
def _by_name(descriptor: Any) -> dict[str, Any]:
    return {name: each for each in descriptor.fields for name in (each.name, each.json_name)}


def _fields(descriptor: Any, pairs: object, path: str) -> Fields:
    if not isinstance(pairs, tuple):
        raise Malformed(f"{path} must be an object")
    if path.count(".") >= _MAX_DEPTH:
        raise Malformed(f"the request has more than {_MAX_DEPTH} levels")
    known = _by_name(descriptor)
    fields: Fields = {}
    chosen: dict[object, str] = {}
    for name, given in cast("tuple[tuple[str, object], ...]", pairs):
        field = known.get(name)
        if field is None or given is None:
            continue
        value = (_list if field.is_repeated else _value)(field, given, f"{path}.{name}")
        if fields.setdefault(field.name, value) != value:
            raise Malformed(f"{path}.{name} has two values; remove one")
        oneof = field.containing_oneof
        if oneof is not None and chosen.setdefault(oneof, field.name) != field.name:
            raise Malformed(f"{path} has both {chosen[oneof]} and {name}; remove one")
    return fields


def _list(field: Any, given: object, path: str) -> list[object]:
    if not isinstance(given, list):
        raise Malformed(f"{path} must be a list")
    elements = enumerate(cast("list[object]", given))
    return [_value(field, each, f"{path}[{index}]") for index, each in elements]


def _value(field: Any, given: object, path: str) -> object:
    if field.message_type is not None:
        return _fields(field.message_type, given, path)
    if field.enum_type is not None:
        for each in field.enum_type.values:
            if given == (each.number if type(given) is int else each.name):
                return each.number
        names = ", ".join(each.name for each in field.enum_type.values)
        raise Malformed(f"{path} must be one of {names}")
    convert, expected = _SCALARS[field.type]
    try:
        return convert(given)
    except ValueError:
        raise Malformed(f"{path} must be {expected}") from None


def _exactly(kind: type, given: object) -> Any:
    if type(given) is not kind:
        raise ValueError
    return given


def _integer(given: object, lowest: int) -> int:
    is_decimal = isinstance(given, str) and _DECIMAL.fullmatch(given)
    number: int = int(str(given)) if is_decimal else _exactly(int, given)
    if not lowest <= number < lowest + 2**64:
        raise ValueError
    return number


def _bytes(given: object) -> bytes:
    if isinstance(given, list):  # etcd takes a list of numbers too.
        return bytes(_exactly(int, each) for each in cast("list[object]", given))
    # The command `base64` breaks long lines.
    text = _exactly(str, given).replace("\n", "").replace("\r", "")
    return a2b_base64(text, strict_mode=True)


#: For each type of field: a conversion that raises ValueError, and what it expects.
_SCALARS: Final[dict[int, tuple[Callable[[object], object], str]]] = {
    FieldDescriptor.TYPE_BYTES: (_bytes, "standard base64, with its padding"),
    FieldDescriptor.TYPE_STRING: (lambda given: _exactly(str, given).encode(), "a string in UTF-8"),
    FieldDescriptor.TYPE_BOOL: (lambda given: _exactly(bool, given), "true or false"),
    FieldDescriptor.TYPE_INT64: (lambda given: _integer(given, -(2**63)), "a 64-bit integer"),
    FieldDescriptor.TYPE_UINT64: (lambda given: _integer(given, 0), "an unsigned 64-bit integer"),
}
