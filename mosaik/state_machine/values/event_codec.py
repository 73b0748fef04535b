"""The encoding of an event's value, which a watcher decodes as a type of its own choice.

Theory of operation
-------------------
An event is plain MessagePack, with its sets and dicts sorted. A time that would lose its zone there is
written as text with a note; see `mosaik.encoding.clocks`. The note also tells a watcher without
a type that the text is a `datetime`.

mosaik 0.11.0 writes the entries of a map with such a time twice: with the texts, and then with timestamps.
The decoder reads the first half.
"""

from collections import deque
from contextlib import suppress
from datetime import datetime, time
from typing import Any, Final

import msgspec

from mosaik.encoding.canonical import container_header, split_encoded
from mosaik.encoding.clocks import (
    find_note,
    is_changed_by_msgspec,
    read_clock,
    write_clock,
)
from mosaik.encoding.codec import Codec, to_plain
from mosaik.encoding.renaming import encode_untyped
from mosaik.encoding.text_classes import is_text_class
from mosaik.encoding.text_form import labelled_text
from mosaik.encoding.type_info import is_any, type_info, walk
from mosaik.encoding.wire_type import extended
from mosaik.errors import CodecError
from mosaik.state_machine.values.shapes import ATOMS, shape_of
from mosaik.state_machine.values.table import Table
from mosaik.state_machine.values.unknown import decode_event

_CLOCKS: Final = (datetime, time)


def _as_map(items: list[msgspec.Raw]) -> bytes:
    return container_header(0x80, 0xDE, len(items) // 2) + b"".join(items)


def _as_text(part: Any) -> Any:
    if isinstance(part, _CLOCKS) and is_changed_by_msgspec(part):
        return write_clock(part, with_note=True)
    return part


def _to_supported(part: Any) -> Any:
    """Convert what msgspec lacks to what a watcher can decode."""
    items: Any = part
    if is_text_class(part.__class__):
        return labelled_text(part)
    if isinstance(part, deque):
        return msgspec.Raw(encode_event_value(list(items)))
    if isinstance(part, Table):
        return msgspec.Raw(encode_event_value(dict(items.items())))
    return to_plain(part)


_encode_plain: Final = msgspec.msgpack.Encoder(enc_hook=_to_supported).encode


def encode_event_value(value: object) -> bytes:
    """Encode the value of an event. It raises as msgspec does."""
    return encode_untyped(value, _encode_plain, _as_text)


class EventDecoder:
    """Decodes the values of events as one type. It raises `CodecError` for a type or value that is wrong."""

    def __init__(self, of: Any) -> None:
        self._of: Final = extended(of)
        self._codec: Final[Codec[Any]] = Codec(self._of)
        self._has_any: Final = any(map(is_any, walk(type_info(self._of))))

    def decode(self, encoded: bytes | None) -> Any:
        if encoded is None:
            return None
        if find_note(encoded) is None:
            return self._decode(encoded)
        is_map, items = split_encoded(encoded)
        first, second = (items[: len(items) // 2], items[len(items) // 2 :]) if items else ([], [])
        is_twice = is_map and len(first) % 2 == 0 and first[::2] == second[::2]
        value = self._decode(_as_map(first) if is_twice else encoded)
        return _with_times(value, b"".join(second) if is_twice else b"") if self._has_any else value

    def _decode(self, encoded: bytes) -> Any:
        try:
            return self._codec.decode(encoded)
        except CodecError:
            return decode_event(encoded, self._of)


def _with_times(value: Any, plain: bytes) -> Any:
    """Replace each text of a `datetime` with its value, unless it is a text in `plain` too."""
    cls: Any = value.__class__
    if cls is str and find_note(text := value.encode()) and text not in plain:
        with suppress(ValueError, OverflowError):
            return read_clock(value, datetime)
    if cls in ATOMS or (shape := shape_of(cls)) is None or shape.is_scalar:
        return value
    names, parts = shape.split(value)
    empty = shape.new() if shape.is_mutable else None
    return shape.build(empty, names, [_with_times(part, plain) for part in parts])
