"""The encoding of an event's value, which a watcher decodes as a type of its own choice.

Theory of operation
-------------------
An event is plain MessagePack, with its sets and dicts sorted. A time that would lose its zone there is
written as text; see `mosaik.encoding.clocks`. A tag tells a watcher without a type that the text is a
`datetime`.
"""

from collections import deque
from contextlib import suppress
from datetime import datetime, time
from typing import Any, Final

import msgspec

from mosaik.encoding.clocks import DATETIME_TAG, is_changed_by_msgspec, read_clock, write_clock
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
_ENCODED_TAG: Final = DATETIME_TAG.encode()


def _as_text(part: Any) -> Any:
    if isinstance(part, _CLOCKS) and is_changed_by_msgspec(part):
        return write_clock(part) + (DATETIME_TAG if isinstance(part, datetime) else "")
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
        value = self._decode(encoded)
        return _with_times(value) if self._has_any and _ENCODED_TAG in encoded else value

    def _decode(self, encoded: bytes) -> Any:
        try:
            return self._codec.decode(encoded)
        except CodecError:
            return decode_event(encoded, self._of)


def _with_times(value: Any) -> Any:
    """Replace each text that is tagged as a `datetime` with its value."""
    cls: Any = value.__class__
    if cls is str and value.endswith(DATETIME_TAG):
        with suppress(ValueError):
            return read_clock(value, datetime)
    if cls in ATOMS or (shape := shape_of(cls)) is None or shape.is_scalar:
        return value
    names, parts = shape.split(value)
    empty = shape.new() if shape.is_mutable else None
    return shape.build(empty, names, [_with_times(part) for part in parts])
