"""Rewrites numbers and times, as spreadsheets and databases write them, in the forms that JSON has.

Each function returns a text that it does not recognize unchanged, and raises `ValueError` for one that has
two readings.
"""

import re
from typing import Final

from mosaik.protocol.calls.cells.findings import Findings

#: Other marks than a point and a comma can only separate thousands.
_SPACES: Final = " '\u2019\u00a0\u202f"
_NUMBER: Final = (
    r"(?P<sign>[-+\u2212]?)(?=[.,]?\d)"
    r"(?P<whole>\d*|[1-9]\d{0,2}(?P<group>[%s])\d{3}(?:(?P=group)\d{3})*)"
    r"(?:[%s](?P<fraction>\d*))?(?P<exponent>[eE][-+]?\d+)?"
)
_WITH_POINT: Final = _NUMBER % (f",{_SPACES}", ".")
_WITH_COMMA: Final = _NUMBER % (f".{_SPACES}", ",")
#: Returns a match for a number such as 1.500, whose point may separate thousands.
has_two_readings: Final = re.compile(r"\s*[-+\u2212]?[1-9]\d{0,2}\.\d{3}\s*").fullmatch

_MONTHS: Final = (
    "january february march april may june july august september october november december".split()  # noqa: SIM905
)
_CLOCK: Final = (
    r"(?P<hour>\d\d?):(?P<minute>\d\d)(?P<second>:\d\d(?:[.,]\d+)?)?\s*(?P<half>[AP]M)?\s*"
    r"(?:(?P<utc>Z|UTC|GMT)|(?P<offset>[-+]\d\d)(?::?(?P<offset_minutes>\d\d))?)?"
)
_PART: Final = r"(\d{1,4}|[a-z]{3,9})"
_DATE: Final = rf"{_PART}[-/. ] ?{_PART}[-/., ] ?(\d{{1,4}})(?:(?:T|,? +){_CLOCK})?"


def respell_number(text: str, decimal_mark: str | None, *, is_whole: bool) -> str:
    """Return a number such as ``1,234.50`` as in JSON. With ``is_whole``, ``12.0`` becomes ``12``."""
    with_point, with_comma = re.fullmatch(_WITH_POINT, text), re.fullmatch(_WITH_COMMA, text)
    if decimal_mark is None and with_comma:
        if "," in text:
            raise ValueError(
                "the number may have a decimal comma; say so with --decimal-mark comma, or pass "
                "--decimal-mark point if the comma separates thousands"
            )
        if "." in text and (is_whole or not with_point):
            raise ValueError("if the point separates thousands, pass --decimal-mark comma")
    if (parts := with_comma if decimal_mark == "comma" else with_point) is None:
        if decimal_mark and (with_point or with_comma):
            raise ValueError(f"the number does not fit --decimal-mark {decimal_mark}")
        return text
    whole = parts["whole"].replace(parts["group"] or " ", "").lstrip("0") or "0"
    fraction = parts["fraction"] or ""
    if is_whole and not fraction.strip("0"):
        fraction = ""
    sign = "" if parts["sign"] in ("", "+") else "-"
    return f"{sign}{whole}{fraction and '.'}{fraction}{parts['exponent'] or ''}"


def respell_time(text: str) -> str:
    """Return a time of day such as ``2:30 PM`` as in RFC 3339."""
    parts = re.fullmatch(_CLOCK, text, re.IGNORECASE)
    return text if parts is None else _clock(parts)


def respell_date(text: str, date_order: str | None, findings: Findings, *, has_time: bool) -> str:
    """Return a date such as ``31.01.2026 9:05`` as in RFC 3339, with a time if ``has_time``.

    A date alone stands for its midnight, and the reverse, because spreadsheets have one type for both.
    """
    if (parts := re.fullmatch(_DATE, text, re.IGNORECASE)) is None:
        if re.fullmatch(r"\d{5}(?:[.,]\d+)?", text):
            raise ValueError("this is a spreadsheet's serial number; format the column as dates")
        return text
    day = _day(parts[1], parts[2], parts[3], date_order, findings)
    clock = _clock(parts) if parts["hour"] else "00:00:00"
    if has_time:
        return f"{day}T{clock}"
    if clock.strip("0:."):
        raise ValueError("expected a date, but the cell has a time too")
    return day


def _day(first: str, second: str, third: str, date_order: str | None, findings: Findings) -> str:
    if first.isdigit() and len(first) == 4:
        year, month, day = first, second, third
    elif len(third) != 4:
        raise ValueError("write the year with four digits, as in 2026-03-01")
    elif _is_month_first(first, second, date_order, findings):
        month, day, year = first, second, third
    else:
        day, month, year = first, second, third
    if month.isalpha():
        named = [at for at, name in enumerate(_MONTHS, 1) if name.startswith(month.lower())]
        if not named:
            raise ValueError("write the month as a number or in English, as in 2026-03-01")
        month = str(named[0])
    return f"{year}-{month:0>2}-{day:0>2}"


def _is_month_first(first: str, second: str, date_order: str | None, findings: Findings) -> bool:
    if first.isalpha() or second.isalpha():
        return first.isalpha()
    if date_order is not None:
        if int(first if date_order == "mdy" else second) > 12:
            raise ValueError(f"the date does not fit --date-order {date_order}")
        return date_order == "mdy"
    low, high = sorted((int(first), int(second)))
    order, earlier = "mdy" if int(first) <= 12 else "dmy", findings.date_order
    if low < high <= 12:
        advice = f"{earlier}, which earlier dates have" if earlier else "dmy or --date-order mdy"
        raise ValueError(
            f"the date could have its day or its month first; pass --date-order {advice}"
        )
    if 0 < low <= 12 < high <= 31:
        if earlier not in (None, order):
            raise ValueError(
                "the file has dates with the day first and dates with the month first; write them all "
                "in one order, as in 2026-03-01"
            )
        findings.date_order = order
    return order == "mdy"


def _clock(parts: re.Match[str]) -> str:
    hour = int(parts["hour"])
    if parts["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("with AM or PM, the hour must be from 1 to 12")
        hour = hour % 12 + (12 if parts["half"].upper() == "PM" else 0)
    zone = "Z" if parts["utc"] else ""
    if parts["offset"]:
        zone = f"{parts['offset']}:{parts['offset_minutes'] or '00'}"
    return f"{hour:02}:{parts['minute']}{(parts['second'] or ':00').replace(',', '.')}{zone}"
