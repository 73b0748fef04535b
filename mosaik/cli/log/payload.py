"""Formats log entries for ``mosaik log dump``, without the state machine that wrote them."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Any

import msgspec

from mosaik.admin.dump import PrunedRange
from mosaik.cli.output import printable
from mosaik.errors import CodecError
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.ids import short
from mosaik.primitives.machine_record import machine_record_of
from mosaik.primitives.membership import configuration_codec
from mosaik.primitives.session_header import SessionOp, unwrap
from mosaik.storage.store.verify import Finding


def entry_fields(item: Entry[Any] | Finding | PrunedRange) -> dict[str, Any]:
    """Return the JSON fields of an entry, or of a range of corrupt or pruned entries."""
    if isinstance(item, PrunedRange):
        return {"index": item.first, "last": item.last, "pruned": True, "snapshot": item.snapshot}
    if isinstance(item, Finding):
        return {"index": item.first, "last": item.last, "corruption": item.reason}
    fields: dict[str, Any] = {
        "index": item.index,
        "term": item.term,
        "kind": item.kind.name.lower(),
        "time_ms": item.time_ms,
        "checksum": f"{item.checksum:08x}",
        "size": len(item.payload),
    }
    try:
        if (record := machine_record_of(item)) is not None:
            return {**fields, "payload": {"version": record.version, "schema": dict(record.schema)}}
        if (header := item.session) is not None:
            fields["session"] = {**header._asdict(), "op": header.op.name.lower()}
        return {**fields, "payload": decode_payload(item.payload)}
    except ValueError:
        return {**fields, "hex": item.payload.hex()}


def format_entry(item: Entry[Any] | Finding | PrunedRange, limit: int) -> str:
    """Format an entry, or a range of unreadable ones, on one line. See `format_payload` for ``limit``."""
    if isinstance(item, PrunedRange):
        return printable(str(item))
    if isinstance(item, Finding):
        return str(item)
    try:
        time = datetime.fromtimestamp(item.time_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f")
        timestamp = f"{time[:-3]}Z"
    except (OverflowError, ValueError, OSError):
        timestamp = f"{item.time_ms} ms"
    kind, payload = item.kind.name.lower(), format_payload(item, limit)
    return f"{item.index:>8}  term {item.term:<4} {timestamp}  {kind:<8} {payload}".rstrip()


def format_payload(entry: Entry[Any], limit: int) -> str:
    """Format a payload on one line without control characters, shortened after ``limit`` characters."""
    payload = entry.payload
    if not payload:
        return ""
    try:
        if entry.kind is EntryKind.CONFIG:
            text = _format_members(payload)
        elif (record := machine_record_of(entry)) is not None:
            text = f"machine version {record.version}"
        elif (header := entry.session) is None:
            text = _format_command(payload)
        elif header.op is SessionOp.COMMAND:
            text = f"{header}: {_format_command(payload)}"
        else:
            text = str(header)
    except (ValueError, CodecError):
        text = payload[
            : limit // 2 + 1
        ].hex()  # two digits per byte, and just enough to exceed the limit
    if len(text) > limit:
        return f"{text[:limit]}... ({len(payload):,} bytes)"
    return text


def decode_payload(payload: bytes) -> Any:
    """Decode a MessagePack command into JSON types, skipping any session header.

    Byte strings become hex with a ``0x`` prefix.

    Raises:
        ValueError: The payload is not MessagePack, or has no JSON equivalent.
    """
    _, command = unwrap(payload)
    if not command:
        return None
    try:
        value = msgspec.to_builtins(
            msgspec.msgpack.decode(command), str_keys=True, builtin_types=(bytes,)
        )
        # The round trip rejects what JSON cannot represent, such as infinity.
        return json.loads(json.dumps(value, default=_bytes_to_hex, allow_nan=False))
    except (msgspec.MsgspecError, TypeError, ValueError, RecursionError, OverflowError) as error:
        raise ValueError(f"cannot convert the payload to JSON: {error}") from error


def _format_command(payload: bytes) -> str:
    return printable(json.dumps(decode_payload(payload), ensure_ascii=False, separators=(",", ":")))


def _bytes_to_hex(value: object) -> str:
    if isinstance(value, bytes):
        return f"0x{value.hex()}"
    raise TypeError(f"{type(value).__name__} is not a JSON type")


def _format_members(payload: bytes) -> str:
    members = configuration_codec.decode(payload).members
    return ", ".join(
        f"{member.role.name.lower()} {short(member.replica.peer)}/{member.replica.store[:3].hex()}"
        f".{member.replica.incarnation}"
        for member in members
    )
