"""The text of a time, and the decoder that reads it in an argument of a `Machine`."""

# The types here are built from variables.
# pyright: reportInvalidTypeForm=false, reportOperatorIssue=false

from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from typing import Annotated, Any, Final, NamedTuple, NotRequired, Required
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.msgpack import Ext
from typing_extensions import TypedDict

from mosaik.encoding.clocks import read_clock, write_clock
from mosaik.encoding.codec import Codec, decode_json
from mosaik.encoding.wire_type import extended
from mosaik.errors import CodecError

BERLIN: Final = ZoneInfo("Europe/Berlin")
HOUR: Final = timedelta(hours=1)
ZONED: Final = "2027-03-28T00:30:00+01:00[Europe/Berlin]"
NAIVE: Final = datetime.fromisoformat("2027-03-28T00:30:00")
REPEATED: Final = datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN)
Aware = Annotated[datetime, msgspec.Meta(tz=True)]
Naive = Annotated[datetime, msgspec.Meta(tz=False)]
TEXTS: Final[dict[str, datetime | time]] = {
    ZONED: NAIVE.replace(tzinfo=BERLIN),
    "2027-03-28T00:30:00+01:00": NAIVE.replace(tzinfo=timezone(HOUR)),
    "2027-03-28T02:30:00+01:00[Europe/Berlin]": NAIVE.replace(hour=2, tzinfo=BERLIN),  # skipped
    "2026-10-25T02:30:00+02:00[Europe/Berlin]": REPEATED,
    "2026-10-25T02:30:00+01:00[Europe/Berlin]": REPEATED.replace(fold=1),
    f"{ZONED}[_fold=1]": NAIVE.replace(tzinfo=BERLIN, fold=1),
    "2027-03-28T00:30:00[_fold=1]": NAIVE.replace(fold=1),
    "2027-03-28T00:30:00+01:00[_name=CET]": NAIVE.replace(tzinfo=timezone(HOUR, "CET")),
    "2027-03-28T00:30:00+01:00[_name=utf8-0x2b5d]": NAIVE.replace(tzinfo=timezone(HOUR, "+]")),
    "2027-03-28T00:30:00+01:00[_name=utf8-0x]": NAIVE.replace(tzinfo=timezone(HOUR, "")),
    "1850-03-27T23:36:32Z[Europe/Berlin][_offset=plus-005328]": NAIVE.replace(1850, tzinfo=BERLIN),
    "2027-03-28T00:30:01.500000Z[_offset=minus-000001-500000]": NAIVE.replace(
        tzinfo=timezone(timedelta(seconds=-1.5))
    ),
    "09:00:00[Europe/Berlin]": time(9, tzinfo=BERLIN),
    "09:00:00+00:00[UTC][_fold=1]": time(9, tzinfo=ZoneInfo("UTC"), fold=1),
}


def codec_of(of: Any) -> Codec[Any]:
    return Codec[Any](extended(of), strict=True)


@pytest.mark.parametrize("text", TEXTS)
def test_time_is_written_and_read_as_rfc_9557_text(text: str) -> None:
    value = TEXTS[text]
    assert write_clock(value) == text
    assert repr(read_clock(text, type(value), is_input=True)) == repr(value)


OFFSETS: Final = st.timedeltas(-23 * HOUR, 23 * HOUR) | st.sampled_from([HOUR, -HOUR, 0 * HOUR])
ZONES: Final[st.SearchStrategy[Any]] = st.one_of(
    st.none(),
    st.sampled_from(["Europe/Berlin", "Europe/Dublin", "Africa/Monrovia", "UTC"]).map(ZoneInfo),
    st.builds(timezone, OFFSETS),
    st.builds(timezone, OFFSETS, st.text(max_size=4)),
)
DATETIMES: Final = st.datetimes(NAIVE.replace(2), NAIVE.replace(9998), timezones=ZONES)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(DATETIMES)
def test_any_datetime_arrives_unchanged_beside_a_str_with_its_text(value: datetime) -> None:
    codec = codec_of(tuple[datetime, str, date | datetime, datetime | str])
    sent = value, write_clock(value), value, write_clock(value)
    arrived = codec.decode(codec.encode(sent))
    assert arrived[1::2] == sent[1::2]
    for each in arrived[::2]:
        assert (each.isoformat(), each.fold) == (value.isoformat(), value.fold)
        assert (each.tzinfo, each.tzname()) == (value.tzinfo, value.tzname())


def test_str_that_looks_like_a_time_does_not_select_the_other_decoder() -> None:
    # That decoder cannot read a timestamp as a key of this type.
    codec = codec_of(tuple[str, dict[datetime | float, int]])
    sent = ZONED, {NAIVE.replace(tzinfo=UTC): 1}
    assert codec.decode(codec.encode(sent)) == sent


class Row(NamedTuple):
    at: datetime
    size: int = 0


class Keys(TypedDict):
    at: Aware
    end: NotRequired[datetime]


@dataclass
class Data:
    at: datetime | None = None


class Model(pydantic.BaseModel):
    at: datetime | int


class Checked(msgspec.Struct):
    at: datetime
    end: datetime | msgspec.UnsetType = msgspec.UNSET

    def __post_init__(self) -> None:
        if self.at.tzinfo is None:
            raise ValueError("naive")


TYPES: Final[list[Any]] = [
    *(datetime, Aware, Naive, time, datetime | None, Aware | int, Naive | None, time | int),
    *(datetime | float, datetime | list[int], datetime | bool, date | datetime, Aware | str),
    *(set[datetime], dict[datetime, int], dict[str, Naive], tuple[datetime, int]),
    Annotated[list[datetime], msgspec.Meta(max_length=1)],
    Annotated[str, msgspec.Meta(max_length=3)],
    *(Row, Keys, Data, Model, Checked),
]
SCALARS: Final = st.sampled_from(
    [
        *(None, True, 1, 1.5, b"x", "x", Ext(5, b""), NAIVE.replace(tzinfo=UTC)),
        *("2027-03-28T00:30:00", "2027-03-28T00:30:00+01:00", "09:00:00", "2027-03-28"),
    ]
)
FORGED: Final[st.SearchStrategy[Any]] = st.recursive(
    SCALARS,
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from(["at", "end", "other", 1, None]), inner, max_size=2)
    ),
    max_leaves=4,
)


class Shift(TypedDict):
    start: Required[Aware]
    end: NotRequired[datetime]
    pause: NotRequired[time]


def test_zoned_times_arrive_in_required_and_optional_keys_of_a_typed_dict() -> None:
    codec = codec_of(Shift)
    sent = Shift(start=REPEATED, end=REPEATED.replace(fold=1), pause=time(9, tzinfo=BERLIN))
    assert repr(sorted(codec.decode(codec.encode(sent)).items())) == repr(sorted(sent.items()))


def verdict(of: Any, first: str, forged: Any) -> str:
    """Decode a value that follows a time, whose text decides which decoder reads both."""
    with suppress(CodecError):
        return repr(
            codec_of(tuple[datetime, of]).decode(msgspec.msgpack.encode([first, forged]))[1]
        )
    return "refused"


def check_same_verdict(of: Any, forged: Any) -> None:
    assert verdict(of, ZONED, forged) == verdict(of, ZONED.partition("[")[0], forged)


@pytest.mark.slow
@pytest.mark.parametrize("of", TYPES, ids=str)
@settings(max_examples=100, deadline=None)
@given(FORGED)
def test_zone_in_one_argument_does_not_change_the_check_of_another(of: Any, forged: Any) -> None:
    for each in forged, [forged], {"at": forged}:
        check_same_verdict(of, each)


@pytest.mark.parametrize(("of", "forged"), [(datetime, None), (Naive, NAIVE.replace(tzinfo=UTC))])
def test_zone_in_one_argument_does_not_let_another_skip_its_check(of: Any, forged: Any) -> None:
    check_same_verdict(of, forged)


@pytest.mark.parametrize("forged", [b"[1]", b"null", b"1", b"true"])
def test_json_with_a_zone_is_refused_if_another_datetime_is_none(forged: bytes) -> None:
    with pytest.raises(ValueError, match="Expected `datetime`"):
        decode_json(b'["%s", %s]' % (ZONED.encode(), forged), extended(list[datetime]))


STARTS: Final = ["0001-01-01T00:00:00Z", "9999-12-31T23:59:59-01:00", "09:00:00", "09:00:00Z", ""]
SUFFIXES: Final = [
    *("[Europe/Berlin]", "[Asia/Tokyo]", "[America/Lima]", "[]", "[", "[!UTC]", "[u-ca=hebrew]"),
    *("[_offset=plus-005328]", "[_offset=minus-235959-999999]", "[_offset=plus-990000]"),
    *("[_name=A]", "[_name=utf8-0xf]", "[_name=utf8-0xff]", "[_fold=1]", "[_fold=2]"),
]


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(
    st.sampled_from([datetime, Aware, Naive, time]),
    st.sampled_from([*STARTS, "2027-03-28T00:30:00", "2027-03-28T00:30:00+01:00"]),
    st.lists(st.sampled_from(SUFFIXES), max_size=3),
)
def test_forged_suffix_gives_a_value_of_the_type_or_a_value_error(
    of: Any, start: str, suffixes: list[str]
) -> None:
    try:
        value = read_clock(start + "".join(suffixes), of)
    except ValueError:
        return
    msgspec.convert(value, of)


def test_zone_cannot_make_an_argument_aware_that_must_be_naive() -> None:
    assert verdict(datetime, ZONED, "2027-03-28T00:30:00[Europe/Berlin]") != "refused"
    assert verdict(Naive, ZONED, "2027-03-28T00:30:00[Europe/Berlin]") == "refused"


def test_offset_that_contradicts_the_zone_keeps_its_instant_unless_a_person_wrote_it() -> None:
    text, codec = "2027-03-28T00:30:00+02:00[Europe/Berlin]", codec_of(datetime)
    arrived = codec.decode(msgspec.msgpack.encode(text))
    assert write_clock(arrived) == "2027-03-27T23:30:00+01:00[Europe/Berlin]"
    with pytest.raises(ValueError, match="correct the offset or omit it"):
        decode_json(msgspec.json.encode(text), codec.of)
    with pytest.raises(CodecError, match="correct the offset or omit it"):
        codec.encode(text)


def test_time_in_utc_with_a_zone_is_read_as_that_instant_in_the_zone() -> None:
    value = read_clock("2027-03-27T23:30:00Z[Europe/Berlin]", datetime, is_input=True)
    assert write_clock(value) == ZONED


@pytest.mark.parametrize("of", [datetime, date | datetime])
def test_fraction_whose_digits_would_be_skipped_is_refused(of: Any) -> None:
    codec, start = codec_of(of), "@datetime:" * (of is not datetime) + "2027-03-28T00:30:00"
    assert codec.decode(msgspec.msgpack.encode(f"{start}.000001000")).microsecond == 1
    with pytest.raises(CodecError, match="up to nine digits"):
        codec.decode(msgspec.msgpack.encode(f"{start}.000000000955700048032032"))


@pytest.mark.parametrize("of", [time, time | date])
def test_time_whose_zone_has_neither_a_key_nor_an_offset_is_refused(of: Any) -> None:
    class Seasonal(tzinfo):  # as the zones of pytz and dateutil
        def utcoffset(self, moment):
            return None if moment is None else HOUR

    with pytest.raises(CodecError, match=r"would be lost; use a zoneinfo\.ZoneInfo"):
        codec_of(of).encode(time(9, tzinfo=Seasonal()))
