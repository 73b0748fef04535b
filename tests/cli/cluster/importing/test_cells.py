"""How the cells of a row become the arguments of a command."""

import json
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Literal, NotRequired, TypedDict

import pydantic
import pytest

from mosaik import ConfigError
from tests.cli.cluster.importing.reading import Dog, Point, open_rows, read

at = datetime.fromisoformat


class Partial(TypedDict):
    a: NotRequired[int]
    b: int


class Account(pydantic.BaseModel):
    name: str
    digest: str = pydantic.Field(default="", exclude=True)


class Item(pydantic.BaseModel):
    id: pydantic.PositiveInt


@pytest.mark.parametrize(
    ("content", "arguments", "expected"),
    [
        (b"\xef\xbb\xbfa,b\r\n007,TRUE\r\n", [("a", str), ("b", bool)], ["007", True]),
        (b'a,b,c\n"""","",', [(it, str | None) for it in "abc"], ['"', "", None]),
        (b"c,a,b\n1,,", [("c", int), ("a", str, "x"), ("b", int, 5)], [1, "", 5]),
        (b'a,b\n"",""', [("a", int | None), ("b", date | None)], [None, None]),
        (b"_key,name\n1,rex", [("key", int), ("dog", Dog)], [1, Dog("rex")]),
        (b"name\nrex", [("name", str), ("dog", Dog)], ["rex", Dog("rex")]),
        (b'dog\n"{""name"": ""rex""}"', [("dog", Dog)], [Dog("rex")]),
        (b"x,y\n1,2", [("x", Point)], [Point(2, 1)]),
        (b"a,b\n,2", [("row", Partial)], [{"b": 2}]),
    ],
)
def test_csv_cells_are_read_by_the_declared_types(content, arguments, expected):
    assert read(content, *arguments) == [expected]


@pytest.mark.parametrize(
    ("text", "of", "options", "expected"),
    [
        ("2026-03-01 14:30:00+00", datetime, {}, datetime(2026, 3, 1, 14, 30, tzinfo=UTC)),
        ("2026-03-01 14:30:00.25-05", pydantic.AwareDatetime, {}, at("2026-03-01T14:30:00.25-05")),
        ("2026/3/1 9:05 UTC", datetime, {}, at("2026-03-01T09:05Z")),
        ("3/14/2026 12:30:01 AM", datetime | None, {}, at("2026-03-14T00:30:01")),
        ("14.03.2026", datetime, {}, at("2026-03-14")),
        ("02/02/2026", date, {}, date(2026, 2, 2)),
        ("1-Feb-2026", date, {}, date(2026, 2, 1)),
        ("March 1, 2026", date, {}, date(2026, 3, 1)),
        ("2026-03-01 00:00:00", date, {}, date(2026, 3, 1)),
        ("01/02/2026", date, {"date_order": "dmy"}, date(2026, 2, 1)),
        ("01/02/2026", date, {"date_order": "mdy"}, date(2026, 1, 2)),
        ("12:30 pm", time, {}, time(12, 30)),
        ("t", bool, {}, True),
        ("0", bool, {}, False),
        ("+012.0", int, {}, 12),
        ("\u2212.5", float, {}, -0.5),
        ("1,234.50", Decimal, {}, Decimal("1234.5")),
        ("1,500", int, {"decimal_mark": "point"}, 1500),
        ("1,500", float, {"decimal_mark": "comma"}, 1.5),
        ("1.500", float, {"decimal_mark": "comma"}, 1500),
        ("-1\u00a0234,5", Decimal, {"decimal_mark": "comma"}, Decimal("-1234.5")),
        ("1,5", str, {"decimal_mark": "comma"}, "1,5"),
        ("**********", str, {"keep_asterisks": True}, "**********"),
        ("N/A", Decimal | None, {}, None),
        (" NULL ", date | None, {}, None),
        ("NaT", datetime | None, {}, None),
        ("NA", bool | None, {}, None),
        ("NaN", int | None, {}, None),
        ("#N/A", float | None, {"decimal_mark": "comma"}, None),
        ("NA", str | None, {}, "NA"),
        ("null", str | None, {}, "null"),
        ("9007199254740991.0", int, {}, 2**53 - 1),
        (" on ", Literal["on"], {}, "on"),
        ("'t Hooft", str, {}, "'t Hooft"),
        ("''=1", str, {}, "'=1"),
        ("'=1", str, {"raw": True}, "'=1"),
    ],
)
def test_cell_with_one_reading_is_read(text, of, options, expected):
    assert read(f'a\n"{text}"'.encode(), ("a", of), **options) == [[expected]]


@pytest.mark.parametrize(
    ("text", "of", "options", "error"),
    [
        ("01/02/2026", date, {}, "pass --date-order"),
        ("01.02.2026 10:00", datetime, {}, "pass --date-order"),
        ("14/03/2026", date, {"date_order": "mdy"}, "read as with --date-order mdy"),
        ("14/03/26", date, {}, "four digits"),
        ("31/02/2026", date, {}, "Invalid RFC3339"),
        ("2026-03-01 14:30:00 CET", datetime, {}, "as in 2026-03-01 14:30:00, with Z"),
        ("1890-01-01 00:00:00+00:53:28", datetime | None, {}, "as in 2026-03-01 14:30:00"),
        ("soon", date, {}, "as in 2026-03-01$"),
        ("noon", time, {}, "as in 14:30:00"),
        ("1 day", timedelta, {}, "as in PT90S"),
        ("{a,b}", list[str], {}, "a JSON array"),
        ("a b", set[str] | None, {}, "a JSON array"),
        ("WAHR", bool, {}, "true or false"),
        ("46082", date, {}, "serial number"),
        ("2026-03-01 10:00", date, {}, "has a time too"),
        ("1,500", float, {}, "--decimal-mark point for 1500, or --decimal-mark comma for 1.500"),
        ("9007199254740992.0", int, {}, "may have lost digits"),
        ("N/A", int, {}, "the value is missing"),
        ("-", Decimal | None, {}, "Invalid decimal"),
        ("NA", Literal["EU"] | None, {}, "Invalid enum value"),
        ("1.000", int, {}, "--decimal-mark comma"),
        ("1.5", float, {"decimal_mark": "comma"}, "read as with --decimal-mark comma"),
        ("1.5", int, {}, "Expected `int`"),
        ("1.23457E+11", int, {}, "Expected `int`"),
        ("2", bool, {}, "Expected `bool`"),
        ("ann", int | str, {}, "as in JSON"),
        ("", int, {}, "the value is missing"),
        ("**********", pydantic.SecretStr | None, {}, "masked"),
        ("**********", str, {}, "masked.*--keep-asterisks"),
        ('[""**********""]', list[str], {}, "masked"),
        ('[{""name"": ""ann""}]', list[Account], {}, "Account.digest is missing"),
    ],
)
def test_cell_that_would_need_a_guess_is_refused(text, of, options, error):
    with pytest.raises(ValueError, match=f"^a: .*{error}"):
        read(f'a\n"{text}"'.encode(), ("a", of), **options)


@pytest.mark.parametrize(
    ("content", "of", "error"),
    [
        (b"name\nann", Account, "Account.digest is missing"),
        (b"id\n0", Item, "^id: Input should be greater than 0$"),
        (b"x\n1", Point, "missing.*'y'"),
        (b"x,y\none,two", Point, "^x: expected int.*y: expected int"),
        (b'{"a": "1"}', int, "a: Expected `int`"),
        (b'{"a": 1.5}', int, "a: Expected `int`"),
        (b'{"a": 1e3}', int, "a: Expected `int`"),
        (b'{"a": -9007199254740992.0}', int, "may have lost digits"),
        (b'{"a": null}', str, "the value is missing"),
        (b'{"a": "**********"}', str, "masked"),
        (b'{"a": "1/2/2026"}', date, "--date-order"),
    ],
)
def test_invalid_row_is_refused(content, of, error):
    with pytest.raises(ValueError, match=error):
        read(content, ("a", of), suffix="jsonl" if content.startswith(b"{") else "csv")


@dataclass
class Event:
    at: datetime | None
    text: str


FINE = "2026-12-31T23:59:59.9999999Z"


@pytest.mark.parametrize(
    ("value", "of", "expected", "count"),
    [
        (FINE, datetime, at(FINE), 1),
        (FINE, pydantic.AwareDatetime | None, at(FINE), 1),
        (FINE, str, FINE, 0),
        ("12/31/9999 11:59:59.999999999 PM", datetime, at("9999-12-31T23:59:59.999999"), 1),
        ("10:00:00.1234560", time, time(10, 0, 0, 123456), 0),
        ([{"at": FINE, "text": FINE}] * 2, list[Event], [Event(at(FINE), FINE)] * 2, 2),
        ({"k": [FINE, FINE]}, dict[str, tuple[str, datetime]], {"k": (FINE, at(FINE))}, 1),
    ],
)
def test_fraction_is_cut_to_microseconds_and_counted(value, of, expected, count):
    file, builder = open_rows(json.dumps({"a": value}).encode(), ("a", of), suffix="jsonl")
    assert [builder.build(*row).a for row in file.rows()] == [expected]
    assert builder.cut_times == count


def test_json_has_whole_floats_and_missing_values_too():
    content = b'{"a": 17850.0, "b": "N/A", "c": "NaN", "d": "N/A"}'
    types = zip("abcd", (int, int | None, float | None, str | None), strict=True)
    assert repr(read(content, *types, suffix="jsonl")) == "[[17850, None, nan, 'N/A']]"


NAMES = [(name, int, 0) for name in ("price_eur", "change", "größe")]


@pytest.mark.parametrize(
    ("header", "options", "expected"),
    [
        ("Price (EUR);Gro\u0308ße?", {}, [1, 0, 2]),
        ("Change (%);Change", {"ignore_column": ("change (%)",)}, [0, 2, 0]),
        ("Change (%);Change", {"column": (("Change (%)", "größe"),)}, [0, 2, 1]),
        ("Preis;", {"column": (("preis", "price_eur"), ("", "change"))}, [1, 2, 0]),
        ("change;größe", {"column": (("change", "größe"), ("größe", "change"))}, [0, 2, 1]),
    ],
)
def test_column_reaches_its_argument(header, options, expected):
    assert read(f"{header}\n1;2".encode(), *NAMES, **options) == [expected]


@pytest.mark.parametrize(
    ("header", "column", "error"),
    [
        ("Change (%),Change", (), r"unknown column 'Change \(%\)'.*--column"),
        ("Change (%),Change ($)", (), r"as 'Change \(%\)' and 'Change \(\$\)'"),
        ("change,size", (("change", "size"),), "unknown argument 'size'"),
        ("change,größe", (("Preis", "price_eur"),), "for price_eur is not in the file"),
    ],
)
def test_column_without_a_clear_argument_is_refused(header, column, error):
    with pytest.raises((ValueError, ConfigError), match=error):
        read(f"{header}\n1,2".encode(), *NAMES, column=column)
