"""The types of everyday models arrive unchanged on each way into and out of a `Machine`."""

# The machines here are annotated with a variable.
# pyright: reportInvalidTypeForm=false, reportUnknownArgumentType=false, reportUnknownMemberType=false
# pyright: reportUnknownParameterType=false, reportUnknownVariableType=false

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Annotated, Any, Final, Literal, NamedTuple
from unittest import mock
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import HttpUrl, JsonValue, SecretBytes, SecretStr
from typing_extensions import TypedDict

from mosaik import Machine, Since, command, query
from mosaik.coordination import watch
from mosaik.encoding import clocks
from mosaik.encoding.codec import Codec
from mosaik.encoding.declared_types import require_round_trip
from mosaik.encoding.records import FROZEN_DICTS
from mosaik.encoding.registered import CONVERTERS
from mosaik.errors import CodecError, ConfigError, VersionNotInForce
from mosaik.machines import register_type
from mosaik.protocol.calls.command_codec import CommandCodec
from mosaik.state_machine.values.shapes import shape_of
from mosaik.testing import MachineHarness, check_machine
from tests.state_machine.values.bookings import BERLIN, OFFSET, REPEATED, Calendar, Slot
from tests.support.members import SERVING, Members

ID: Final = UUID(int=7)


class Color(Enum):
    RED = "red"
    BLUE = "blue"


class Level(IntEnum):
    LOW = 1


class Paint(pydantic.BaseModel, use_enum_values=True):
    color: Color
    shades: dict[Color, list[Level]] = {}
    base: Color = Color.BLUE


class Open(pydantic.BaseModel, extra="allow"):
    known: int


class Dates(pydantic.BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, datetime] = pydantic.Field(init=False)  # pyright: ignore[reportIncompatibleVariableOverride]


class Hook(pydantic.BaseModel):
    url: HttpUrl
    token: SecretStr
    body: JsonValue = None
    at: datetime | None = None


@dataclass
class Tree:
    children: Sequence["Tree"]


class Stamp(msgspec.Struct, array_like=True):
    at: datetime
    note: Any = None


HOOK: Final = Hook.model_validate(
    {"url": "https://a.example/x", "token": "hunter2", "body": {"a": [1, 2.5]}, "at": REPEATED}
)
#: A type, and values of it.
CASES: Final[dict[str, tuple[Any, list[Any]]]] = {
    "datetime": (
        datetime,
        [
            OFFSET,
            REPEATED,
            REPEATED.replace(fold=0),
            REPEATED.replace(tzinfo=None),
            REPEATED.replace(tzinfo=UTC),
            OFFSET.astimezone(UTC),
            OFFSET.replace(microsecond=999_999, tzinfo=ZoneInfo("UTC")),
            OFFSET.replace(tzinfo=timezone(timedelta(hours=1), "Central time")),
            datetime(2026, 3, 29, 2, 30, tzinfo=BERLIN),  # The zone skips this time.
            datetime(1850, 1, 1, tzinfo=BERLIN),  # Its offset has seconds.
        ],
    ),
    "time": (time, [time(9, tzinfo=BERLIN), time(2, 30, fold=1), OFFSET.timetz()]),
    "datetime keys": (dict[datetime, int], [{OFFSET.astimezone(UTC): 1, REPEATED: 2}]),
    "datetime in a union": (
        list[datetime | list[int] | None],
        [[datetime.now(UTC), REPEATED, [1]]],
    ),
    "datetime in records": (tuple[Slot, Stamp], [(Slot(OFFSET, REPEATED), Stamp(REPEATED, "x"))]),
    "url": (HttpUrl | None, [HttpUrl("https://a.example/x?y=1"), None]),
    "dsn": (pydantic.PostgresDsn, [pydantic.PostgresDsn("postgres://u:p@a:1,b:2/db")]),
    "secret": (SecretStr, [SecretStr("hunter2"), SecretStr("@secret:x"), SecretStr("")]),
    "secret bytes": (SecretBytes, [SecretBytes(b"\xff\0")]),
    "address": (pydantic.IPvAnyAddress, [IPv4Address("192.0.2.1"), IPv6Address("fe80::1%eth0")]),
    "network": (IPv4Network | IPv6Interface, [IPv4Network("10.0.0.0/8"), IPv6Interface("::1/64")]),
    "path": (Path | list[Path], [Path("a/b"), [Path()]]),
    "path keys": (
        dict[PurePosixPath, PureWindowsPath],
        [{PurePosixPath("/"): PureWindowsPath("C:/")}],
    ),
    "json": (JsonValue, [{"a": [1, 2.5, None, True]}, "text", None]),
    "optional json": (dict[str, JsonValue | None], [{"a": [1], "b": None}]),
    "sequence": (Sequence[datetime] | None, [[REPEATED], None]),
    "mapping": (Mapping[str, IPv4Address], [{"a": IPv4Address("192.0.2.1")}]),
    "uuid or text": (UUID | str | int, [ID, "a name", 5]),
    "date or datetime": (date | datetime, [date(2026, 1, 1), REPEATED, datetime.now(UTC)]),
    "enum or text": (Color | Literal["auto"] | Decimal, [Color.RED, "auto", Decimal("1.50")]),
    "enum values": (
        Paint,
        [Paint(color=Color.RED, shades={Color.RED: [Level.LOW]}, base=Color.RED)],
    ),
    "extra": (Open, [Open.model_validate({"known": 1, "more": [1]}), Open(known=2)]),
    "typed extra": (Dates, [Dates.model_validate({"due": REPEATED})]),
    "model": (Hook, [HOOK]),
}
for frozen in FROZEN_DICTS:
    CASES["frozendict"] = frozen[str, datetime], [frozen(a=REPEATED, b=OFFSET)]
    CASES["frozendict of models"] = frozen[str, Hook], [frozen(a=HOOK)]
#: An event has no declared type, so it cannot tell these apart.
DECLARED_ONLY: Final[dict[str, tuple[Any, list[Any]]]] = {
    "tuple for a sequence": (Sequence[int], [(1, 2), ()]),
    "one or several": (Sequence[Hook] | Hook, [HOOK, (HOOK,), [HOOK]]),
    "recursive sequence": (Tree, [Tree((Tree([]),))]),
    "text like a uuid": (UUID | str, [str(ID), "@UUID:x", "@str:"]),
    "secret or text": (SecretStr | str | bytes, [SecretStr("a"), "a", "@secret:a", b"a"]),
    "enum or number": (Level | int, [Level.LOW, 1]),
    "default that is a member": (Paint, [Paint(color=Color.RED)]),
}


@pytest.fixture(autouse=True)
def without_registered_types() -> Iterator[None]:
    """Hide what other test modules register, and undo what a test here does."""
    with mock.patch.dict(CONVERTERS, clear=True):
        shape_of.cache_clear()
        yield
    shape_of.cache_clear()


def exactly(value: Any) -> Any:
    """Return what differs between two values that equality alone would not tell apart."""
    return value, repr(value)


def store_of(of: Any) -> Any:
    class Store(Machine, name="store", events=[of]):
        rows: dict[str, of] = {}

        @command
        def put(self, key: str, value: of) -> of:
            self.rows[key] = value
            self.emit(key, value)
            return value

        @command
        def put_later(self, key: str, value: of) -> None:
            self.schedule(Store.put(key, value), after=1, key=key)

        @query
        def pair(self, key: str, value: of) -> tuple[of, of]:
            return self.rows[key], value

    return Store


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES | DECLARED_ONLY)
def test_value_passes_commands_timers_queries_rows_and_results_unchanged(name: str) -> None:
    of, values = (CASES | DECLARED_ONLY)[name]
    store = store_of(of)
    harness: MachineHarness[Any] = MachineHarness(store)
    for value in values:
        assert exactly(harness.execute(store.put("now", value))) == exactly(value)
        harness.execute(store.put_later("later", value))
        harness.advance(1)
        harness.restart()
        for key in ("now", "later"):
            assert exactly(harness.query(store.pair(key, value))) == exactly((value, value))


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
async def test_value_reaches_a_group_a_client_and_their_watchers_unchanged(
    members: Members, name: str
) -> None:
    of, values = CASES[name]
    store = store_of(of)
    member = await members.start(SERVING, machine=store)
    async with member.client(store()) as client:
        for target in (member.group, client):
            events = watch(target, type=of, since=0)
            for value in values:
                applied = await target.execute(store.put("k", value))
                assert exactly(applied.result) == exactly(value)
                assert exactly(await target.query(store.pair("k", value))) == exactly(
                    (value, value)
                )
            seen = [(await anext(events)).value for _ in values]
            assert exactly(seen) == exactly(values)


@pytest.mark.slow
@pytest.mark.parametrize(
    "value", [REPEATED, {"at": OFFSET, "all": [REPEATED], "n": 1}, {OFFSET: 1}]
)
async def test_watcher_without_a_type_gets_a_datetime_with_its_zone(
    members: Members, value: Any
) -> None:
    class Clock(Machine, name="clock"):
        @command
        def tick(self) -> None:
            self.emit("tick", value)

    member = await members.start(SERVING, machine=Clock)
    await member.group.execute(Clock.tick())
    assert exactly((await anext(watch(member.group, since=0))).value) == exactly(value)


def test_datetime_in_any_is_refused_unless_it_is_in_utc() -> None:
    store = store_of(dict[str, Any])
    harness: MachineHarness[Any] = MachineHarness(store)
    assert harness.execute(store.put("k", {"at": OFFSET.astimezone(UTC)})) == {"at": OFFSET}
    with pytest.raises(CodecError, match=r"would arrive in UTC.*declare its type"):
        harness.execute(store.put("k", {"at": [OFFSET]}))


def test_refusal_names_the_field_at_fault_and_not_a_json_value_beside_it() -> None:
    with pytest.raises(ConfigError, match=r"at \[1\]: collections\.defaultdict cannot be encoded"):
        store_of(tuple[Hook, defaultdict[str, int]])


def test_extra_field_that_would_change_is_refused() -> None:
    store = store_of(Open)
    with pytest.raises(CodecError, match="a tuple would arrive as a list"):
        MachineHarness(store).execute(store.put("k", Open.model_validate({"known": 1, "t": (1,)})))


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("of", "wire"),
    [
        (HttpUrl, "ftp://user:hunter2@a.example"),
        (IPv4Address, "::1"),
        (SecretStr, 5),
        (JsonValue, {"a": [b"bytes"]}),
        (JsonValue, {1: 2}),
        (UUID | date, "@str:a"),
        (date | datetime, msgspec.msgpack.Ext(5, b"")),
        (Sequence[int], {"_type": "tuple", "items": ["a"]}),
        (Annotated[Sequence[int], msgspec.Meta(max_length=1)], {"_type": "tuple", "items": [1, 2]}),
        (Annotated[str, msgspec.Meta(max_length=1)] | UUID, "@str:ab"),
        (Open, {"known": 1, "_extra": {"known": "shadow"}}),
        (Dates, {"_extra": {"due": "no time"}}),
        (Paint, {"color": "green"}),
        (datetime, f"{clocks.write_clock(REPEATED)}[_fold=2]"),
        (Slot, {"start": clocks.write_clock(REPEATED), "end": [1]}),
        (Slot, {"start": clocks.write_clock(REPEATED), "end": "2026-01-01T00:00:00"}),
    ],
)
def test_member_refuses_bytes_that_are_not_of_the_declared_type(of: Any, wire: Any) -> None:
    payload = msgspec.msgpack.encode({"@": "put", "key": "k", "value": wire})
    with pytest.raises(CodecError, match="not a command of Store") as raised:
        CommandCodec(store_of(of)()).check_command(payload)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    "key", ["../../etc/passwd", "os/path", "posix/UTC", "localtime", "zone.tab"]
)
def test_zone_outside_the_database_is_refused_before_it_is_looked_up(
    key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    wire = f"{REPEATED.isoformat()}[{key}]"
    looked_up: list[str] = []
    monkeypatch.setattr(clocks, "ZoneInfo", looked_up.append)
    payload = msgspec.msgpack.encode({"@": "book", "name": "a", "at": wire})
    with pytest.raises(CodecError, match="does not know the time zone"):
        CommandCodec(Calendar()).check_command(payload)
    assert not looked_up


def test_fingerprint_differs_for_different_secrets_and_not_for_the_order_of_a_set() -> None:
    store = store_of(set[SecretStr])
    codec = CommandCodec(store())

    def key_of(*texts: str) -> bytes:
        return codec.encode_key("k", codec.encode_checked(store.put("k", [*map(SecretStr, texts)])))

    assert key_of("a", "b") == key_of("b", "a") != key_of("a", "c")


def test_errors_about_a_call_do_not_show_its_secret() -> None:
    store = store_of(Hook)
    with pytest.raises(CodecError) as raised:
        MachineHarness(store).execute(store.put(5, HOOK))
    assert "hunter2" not in f"{raised.value} {raised.value.__cause__}"


def test_new_member_of_an_enum_needs_its_version_also_as_a_plain_value() -> None:
    class Channel(Enum):
        EMAIL = "email"
        SMS = "sms"
        __since__ = {"SMS": 2}

    class Notice(pydantic.BaseModel, use_enum_values=True):
        channel: Channel

    class Outbox(Machine, name="outbox", version=2):
        @command
        def send(self, notice: Notice) -> None:
            pass

    with pytest.raises(VersionNotInForce):
        MachineHarness(Outbox, version=1).execute(Outbox.send(Notice(channel=Channel.SMS)))
    with pytest.raises(ConfigError, match="gains members"):
        store_of(Channel | UUID)


def test_new_argument_of_an_everyday_type_needs_its_version() -> None:
    class Hooks(Machine, name="hooks", version=2):
        @command
        def add(self, url: Annotated[HttpUrl | None, Since(2)] = None) -> None:
            pass

    harness = MachineHarness(Hooks, version=1)
    harness.execute(Hooks.add())
    with pytest.raises(VersionNotInForce):
        harness.execute(Hooks.add(HOOK.url))


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("one", "other"), [(HttpUrl, str), (UUID | str, date | str), (JsonValue, Any)]
)
def test_changed_type_of_an_argument_changes_the_schema(one: Any, other: Any) -> None:
    with pytest.raises(ConfigError, match=r"put\(value\)"):
        MachineHarness(store_of(one)).restart(store_of(other))


def test_registered_class_keeps_its_own_bytes() -> None:
    register_type(
        IPv6Network,
        encode=lambda it: it.exploded.encode(),
        decode=lambda it: IPv6Network(it.decode()),
    )
    store, network = store_of(IPv6Network), IPv6Network("2001:db8::/32")
    assert network.exploded.encode() in CommandCodec(store()).encode_checked(
        store.put("k", network)
    )
    assert MachineHarness(store).execute(store.put("k", network)) == network


@pytest.mark.parametrize("of", [HttpUrl, Path, UUID | str, Sequence[int], Open, Paint])
def test_type_that_every_replica_must_read_alike_is_still_refused(of: Any) -> None:
    with pytest.raises(CodecError):
        require_round_trip(of)


@pytest.mark.slow
def test_check_machine_generates_everyday_types() -> None:
    check_machine(store_of(tuple[Hook, pydantic.IPvAnyAddress, Sequence[Path]]), examples=5)


class Coat(TypedDict):
    color: Color


class Wall(pydantic.BaseModel, use_enum_values=True):
    coat: Coat


def test_enum_values_arrive_as_members_where_every_replica_decodes_them() -> None:
    wall = Wall(coat={"color": Color.RED})
    codec = Codec[Wall](Wall)
    assert codec.decode(codec.encode(wall)).coat["color"] is Color.RED
    store = store_of(Wall)
    assert MachineHarness(store).execute(store.put("a", wall)) == wall


class Stripe(NamedTuple):
    color: Color


@dataclass
class Spot:
    color: Color


class Pattern(pydantic.BaseModel, use_enum_values=True):
    stripe: Stripe
    spots: list[Spot]


def test_enum_values_in_nested_records_arrive_unchanged_or_are_refused() -> None:
    store = store_of(Pattern)
    harness: MachineHarness[Any] = MachineHarness(store)
    # Pydantic leaves an instance of a dataclass as it is, but gives one that it builds the value.
    pattern = Pattern(stripe=Stripe(Color.RED), spots=[Spot(Color.RED)])
    assert exactly(harness.execute(store.put("a", pattern))) == exactly(pattern)
    pattern = Pattern.model_validate({"stripe": ["red"], "spots": [{"color": "red"}]})
    with pytest.raises(CodecError, match=r"spots\[0\]\.color, 'red' would arrive as Color\.RED"):
        harness.execute(store.put("a", pattern))


def test_datetime_of_type_any_may_be_in_the_zone_that_is_named_utc() -> None:
    store, at = store_of(Any), OFFSET.astimezone(ZoneInfo("UTC"))
    harness: MachineHarness[Any] = MachineHarness(store)
    assert harness.execute(store.put("a", at)) == at
    with pytest.raises(CodecError, match="would arrive in UTC"):
        harness.execute(store.put("a", at.astimezone(ZoneInfo("Europe/London"))))
