"""The fingerprints of commands with times. Groups have stored these, so never record them again."""

# The machines here are annotated with a variable.
# pyright: reportInvalidTypeForm=false, reportUnknownArgumentType=false, reportUnknownParameterType=false

from datetime import UTC, date, datetime, time, timedelta, timezone
from typing import Annotated, Any, Final

import pytest

from mosaik import Machine, Retired, command
from mosaik.machines.machine.base import runner_of
from mosaik.machines.schema.calls.tree import Trees
from mosaik.primitives.session_header import NO_SCOPE
from mosaik.protocol.calls.command_codec import CommandCodec
from tests.state_machine.values.bookings import BERLIN, COMMANDS, OFFSET, REPEATED, Calendar, Slot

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
    "book.at": "datetime",
    "book.name": "str",
    "book_later.after": "float",
    "book_later.at": "datetime",
    "book_later.name": "str",
    "plan.daily": "time",
    "plan.days": "set",
    "plan.days[item]": "datetime",
    "plan.meeting": "record",
    "plan.meeting.at": "datetime",
    "plan.meeting.title": "str",
    "plan.notes": "map",
    "plan.notes[key]": "str",
    "plan.notes[value]": "any",
    "plan.slot": "record",
    "plan.slot.end": 'datetime{"tz":true} | null',
    "plan.slot.start": "datetime",
}


def trees_of(machine: Any) -> Trees:
    runner = runner_of(machine())
    assert runner is not None
    return runner.definition.trees(1)


@pytest.mark.parametrize("name", COMMANDS)
def test_fingerprint_matches_the_stored_key(name: str) -> None:
    codec = CommandCodec(Calendar())
    key = codec.encode_key("k", codec.encode_checked(COMMANDS[name]))
    assert key.hex() == KEY_HASH + NO_SCOPE.hex() + FINGERPRINTS[name]


def test_schema_and_a_command_in_utc_are_as_recorded() -> None:
    parts = trees_of(Calendar).commands.parts
    assert {path: " | ".join(sorted(it.members)) for path, it in parts.items()} == SCHEMA
    assert CommandCodec(Calendar()).encode_checked(COMMANDS["utc"]).hex() == UTC_COMMAND


NAMED: Final = OFFSET.replace(tzinfo=timezone(timedelta(hours=1), "CET"))
ODD: Final = datetime(1850, 1, 1, tzinfo=BERLIN)
#: A type and a value. Then the fingerprint of a call with that argument, and of a call by code
#: that has deleted the argument after retiring it with that default.
ARGUMENTS: Final[dict[str, tuple[Any, Any, str, str]]] = {
    "zone": (datetime, REPEATED, "08144353dab03969", "d8f64f955a3e0102"),
    "utc in a union": (
        date | datetime,
        OFFSET.astimezone(UTC),
        "4847c4ab5205f586",
        "4847c4ab5205f586",
    ),
    "offset in a union": (date | datetime, OFFSET, "5b377c12cfd08f83", "5b377c12cfd08f83"),
    "zone in a union": (
        date | datetime,
        REPEATED.replace(fold=0),
        "a72e088cb84e8e86",
        "a72e088cb84e8e86",
    ),
    "fold in a union": (datetime | str, REPEATED, "e044df5abc11b3c0", "e044df5abc11b3c0"),
    "naive fold in a union": (
        datetime | str,
        REPEATED.replace(tzinfo=None),
        "e79a58a2152138f7",
        "e79a58a2152138f7",
    ),
    "named offset in a union": (datetime | str, NAMED, "e84368295c260792", "e84368295c260792"),
    "odd offset in a union": (datetime | str, ODD, "8768d9d0539c7129", "8768d9d0539c7129"),
    "time in a union": (time | str, time(9, tzinfo=BERLIN), "378c5c492b886612", "378c5c492b886612"),
    "set of a union": (
        frozenset[date | datetime],
        frozenset({REPEATED, NAMED, ODD}),
        "0a5ffbd05a3a76d4",
        "0a5ffbd05a3a76d4",
    ),
    "keys of a union": (
        dict[date | datetime, int],
        {REPEATED: 1, NAMED: 2, ODD: 3},
        "b5ee17e619f4306e",
        "b5ee17e619f4306e",
    ),
    "record": (
        tuple[Slot, int],
        (Slot(OFFSET, REPEATED), 1),
        "f57cf49c8ab38f0e",
        "3ed22d9db0f1c131",
    ),
    "str like a time": (
        str,
        "2026-10-25T02:30:00+01:00[Europe/Berlin]",
        "1f7dee39e935911b",
        "1f7dee39e935911b",
    ),
}


class Without(Machine, name="agenda"):
    @command
    def put(self, name: str) -> None:
        pass


def machine_with(of: Any, default: Any) -> Any:
    class With(Machine, name="agenda"):
        @command
        def put(self, name: str, at: of = default) -> None:
            pass

    return With


def fingerprint(sender: Any, receiver: Any) -> str:
    """Return the fingerprint of a call with its defaults, once it is adapted to the receiver's code."""
    codec, runner = CommandCodec(sender()), runner_of(sender())
    assert runner is not None
    call = codec.encode_checked(sender.put("a"))
    key = codec.encode_key("k", call)
    adapter = runner.definition.command_calls.adapter(1, trees_of(receiver))
    return (
        (adapter.adapt_key(key, call) if adapter else key)
        .hex()
        .removeprefix(KEY_HASH + NO_SCOPE.hex())
    )


@pytest.mark.parametrize("name", ARGUMENTS)
def test_fingerprint_of_an_argument_and_of_a_deleted_one_is_as_stored(name: str) -> None:
    of, value, given, deleted = ARGUMENTS[name]
    machine, retired = machine_with(of, value), machine_with(Annotated[of, Retired()], value)
    assert (fingerprint(machine, machine), fingerprint(Without, retired)) == (given, deleted)


@pytest.mark.parametrize("name", ARGUMENTS)
def test_added_argument_with_its_default_leaves_the_fingerprint_unchanged(name: str) -> None:
    of, value, *_ = ARGUMENTS[name]
    assert fingerprint(machine_with(of, value), Without) == fingerprint(Without, Without)


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    "value",
    [OFFSET, NAMED, ODD, REPEATED.replace(tzinfo=None), time(9, tzinfo=BERLIN), time(9, fold=1)],
)
@pytest.mark.parametrize("is_optional", [False, True])
def test_added_time_with_its_default_leaves_the_fingerprint_unchanged(
    value: Any, is_optional: bool
) -> None:
    machine = machine_with(type(value) | None if is_optional else type(value), value)
    assert fingerprint(machine, Without) == fingerprint(Without, Without)
