"""Encodes replies as protobuf or JSON, in steps that each take about a millisecond.

A reply is a dict of its fields. Most are encoded by one call of protobuf. A field that may be large holds
`Steps`, and a message that contains such a field is wrapped in `Nested`. The encoders are generators, which
append to an `Output` and yield before each further step. This relies on a property of protobuf: the
concatenation of two encoded messages is their merge.
"""

import json
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from google.protobuf.json_format import MessageToDict

from mosaik.etcd.messages import Message, pb

type Fields = dict[str, Any]


class Steps(NamedTuple):
    """The value of a large repeated protobuf field, split into lists that are encoded one at a time.

    The lists are produced on demand, so the event loop can run between two of them.
    """

    lists: Iterable[list[Any]]


class Nested(NamedTuple):
    """Marks a field whose messages must be encoded in steps, because they contain `Steps` or `Nested`.

    For a field that is not repeated, ``messages`` has one element.
    """

    messages: list[Fields]


_LARGE: Final = frozenset[type]({Steps, Nested})


class Output:
    """The parts of an encoded reply, and their size in bytes."""

    def __init__(self) -> None:
        self.parts: list[bytes] = []
        self.size = 0

    def add(self, part: bytes) -> None:
        self.parts.append(part)
        self.size += len(part)


def _split(fields: Fields) -> tuple[Fields, dict[str, Steps | Nested]]:
    if _LARGE.isdisjoint(map(type, fields.values())):
        return fields, {}
    large = {name: value for name, value in fields.items() if type(value) in _LARGE}
    return {name: value for name, value in fields.items() if name not in large}, large


def encode_protobuf(cls: Any, fields: Fields, output: Output) -> Iterator[None]:
    """Append ``fields`` to ``output`` as a protobuf message of class ``cls``, yielding between steps."""
    plain, large = _split(fields)
    output.add(cls(**plain).SerializeToString())
    for name, value in large.items():
        if isinstance(value, Steps):
            for elements in value.lists:
                output.add(cls(**{name: elements}).SerializeToString())
                yield
            continue
        field = cls.DESCRIPTOR.fields_by_name[name]
        for message in value.messages:
            slot, start = len(output.parts), output.size
            yield from encode_protobuf(getattr(pb, field.message_type.name), message, output)
            prefix = _varint(field.number << 3 | 2) + _varint(output.size - start)
            output.parts.insert(slot, prefix)
            output.size += len(prefix)


def _varint(number: int) -> bytes:
    encoded = bytearray()
    while number > 127:
        number, low = divmod(number, 128)
        encoded.append(low | 128)
    return bytes([*encoded, number])


def encode_json(cls: Any, fields: Fields, output: Output) -> Iterator[None]:
    """Encode a message as etcd's gateway does: with the fields' own names, and without zero values."""
    plain, large = _split(fields)
    text = to_json(to_dict(cls(**plain)))[:-1]
    output.add(text)
    separator = b"" if text == b"{" else b","
    for name, value in large.items():
        field = cls.DESCRIPTOR.fields_by_name[name]
        opening, closing = (b"[", b"]") if field.is_repeated else (b"", b"")
        prefix = b'%b"%b":%b' % (separator, name.encode(), opening)
        if isinstance(value, Steps):
            for elements in value.lists:
                output.add(prefix + to_json(to_dict(cls(**{name: elements}))[name])[1:-1])
                prefix = b","
                yield
        else:
            for message in value.messages:
                output.add(prefix)
                prefix = b","
                yield from encode_json(getattr(pb, field.message_type.name), message, output)
        if prefix == b",":  # The field was not empty.
            output.add(closing)
            separator = b","
    output.add(b"}")


def to_dict(message: Message) -> Fields:
    """Return the fields of a message as JSON values."""
    return MessageToDict(message, preserving_proto_field_name=True)


def to_json(value: object) -> bytes:
    """Return compact JSON."""
    return json.dumps(value, separators=(",", ":")).encode()
