"""Formatting of entry payloads, with and without a session header."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from mosaik.cli.log.dump import entry_fields, format_payload
from mosaik.cli.log.dumped import ChangedRows, DumpedLog
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.session_header import SessionHeader, SessionOp, with_effects, wrap

COMMAND = msgspec.msgpack.encode(["Insert", "colour", "red"])
TEXT = '["Insert","colour","red"]'


def entry(payload: bytes) -> Entry[Any]:
    return seal(EntryKind.COMMAND, 9, 1, 0, payload, 0)


@pytest.mark.parametrize(
    ("payload", "text"),
    [
        (COMMAND, TEXT),
        (
            wrap(SessionHeader(SessionOp.COMMAND, 7, 5, 2, 3), COMMAND),
            f"session 7, number 3: {TEXT}",
        ),
        (wrap(SessionHeader(SessionOp.CLOSE, 7)), "closes session 7"),
        (b"\xc1\x02", "c102"),
    ],
)
def test_format_payload_describes_commands_and_sessions(payload: bytes, text: str) -> None:
    assert format_payload(entry(payload), 200) == text


def test_entry_fields_separate_session_from_command() -> None:
    fields = entry_fields(entry(wrap(SessionHeader(SessionOp.COMMAND, 7, 5, 2, 3), COMMAND)))
    assert fields["session"] == {
        "op": "command",
        "session": 7,
        "epoch": 5,
        "key": "",
        "caller": "",
        "change": "",
        "sequence": 3,
        "first_unanswered": 2,
    }
    assert fields["payload"] == ["Insert", "colour", "red"]
    assert "session" not in entry_fields(entry(COMMAND))
    newer = entry_fields(entry(b"\xc1\x02"))
    assert newer["hex"] == "c102"


def test_entry_with_incomplete_effects_is_dumped_in_hex_without_rows() -> None:
    def read_nothing(*_: object) -> Iterator[Any]:
        return iter(())

    broken = entry(with_effects(b"abc", b"")[:-1])
    rows = ChangedRows(DumpedLog(read_nothing, None, read_nothing))
    assert rows.of(broken) is None
    assert format_payload(broken, 200) == entry_fields(broken)["hex"] == broken.payload.hex()
