"""Commands with times as mosaik 0.10.0 stored them, and an event as 0.11.0 did."""

from datetime import datetime, timedelta, timezone
from typing import Any, Final

import msgspec
import pytest

from mosaik.groups.runtime.requests.command_codec import CommandCodec
from mosaik.state_machine.protocol.state_machine import internals_of
from mosaik.state_machine.values.event_codec import EventDecoder, encode_event_value
from tests.state_machine.values.bookings import COMMANDS, REPEATED, Calendar

KEY_HASH: Final = "5cbcb0cee824b91866cd67f57a6643dd"
FINGERPRINTS: Final = {
    "utc": "4555915732d7f66b",
    "naive": "847f299299b08641",
    "offset": "4555915732d7f66b",
    "zone": "1160ca9052e597ba",
    "nested": "16d98b344724e4d6",
}
UTC_COMMAND: Final = "83a140a4626f6f6ba46e616d65a161a26174d6ff69a36c68"
SCHEMA: Final = {
    "book": "record with @='book'",
    "book.at": "datetime",
    "book.name": "str",
    "book_later": "record with @='book_later'",
    "book_later.after": "float",
    "book_later.at": "datetime",
    "book_later.name": "str",
    "plan": "record with @='plan'",
    "plan.daily": "time",
    "plan.days": "set",
    "plan.days[item]": "datetime",
    "plan.meeting": "model",
    "plan.meeting.at": "datetime",
    "plan.meeting.title": "str",
    "plan.notes": "map",
    "plan.notes[key]": "str",
    "plan.notes[value]": "any",
    "plan.slot": "record",
    "plan.slot.end": 'datetime{"tz":true} | null',
    "plan.slot.start": "datetime",
}


@pytest.mark.parametrize("name", COMMANDS)
def test_fingerprint_matches_the_stored_key(name: str) -> None:
    codec = CommandCodec(Calendar())
    key = codec.encode_key("k", codec.encode_checked(COMMANDS[name]))
    assert key.hex() == KEY_HASH + FINGERPRINTS[name]


def test_schema_and_a_command_in_utc_are_as_recorded() -> None:
    assert internals_of(Calendar()).schema(1) == SCHEMA
    assert CommandCodec(Calendar()).encode_checked(COMMANDS["utc"]).hex() == UTC_COMMAND


def test_plain_decoder_reads_the_instant_of_an_argument_with_a_zone() -> None:
    class Book(msgspec.Struct, tag="book", tag_field="@", forbid_unknown_fields=True):
        name: str
        at: datetime

    payload = CommandCodec(Calendar()).encode_checked(COMMANDS["zone"])
    assert msgspec.msgpack.decode(payload, type=Book).at.timestamp() == REPEATED.timestamp()


@pytest.mark.parametrize("of", [Any, dict[str, datetime]])
def test_event_with_doubled_entries_is_read_like_a_new_one(of: Any) -> None:
    value = {"at": datetime(2026, 3, 1, tzinfo=timezone(timedelta(hours=2)))}
    doubled = bytes.fromhex(
        "82a26174d950323032362d30332d30315430303a30303a30302e3030303030303030303935353730"
        "303034383033323035353035303034383034383034383034383034383034383034383034383033322b30323a3030a26174d6ff69a36560"
    )
    for encoded in doubled, encode_event_value(value):
        assert repr(EventDecoder(of).decode(encoded)) == repr(value)
