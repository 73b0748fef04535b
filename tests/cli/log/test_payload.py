"""Formatting of entry payloads, with and without a session header."""

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from pydantic import SecretStr

from mosaik.cli.log.dump import entry_fields, format_payload
from mosaik.cli.log.dumped import ChangedRows, DumpedLog
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.session_header import SessionHeader, SessionOp, with_effects, wrap
from tests.machines.machine.evaluation.replicas import Replicas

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


def test_entry_without_a_json_form_shows_no_secret_of_its_rows_in_hex() -> None:
    replicas = Replicas(token=(SecretStr, SecretStr("")))
    replicas.run(lambda it: setattr(it, "token", SecretStr("first")))
    # Only the first entry has the header that marks a secret.
    effects = replicas.run(lambda it: setattr(it, "token", SecretStr("hunter2"))).encoded
    command = msgspec.msgpack.encode({"@": "rotate", "limit": float("inf")})
    logged = entry(with_effects(effects, command))
    assert b"hunter2" in logged.payload
    assert format_payload(logged, 200) == entry_fields(logged)["hex"] == command.hex()
