"""Rewrites numbers and times, as spreadsheets and databases write them, in the forms that JSON has.

A number or a date may have two *readings*: with a decimal point or a decimal comma, and with its day or its
month first. The functions here try one reading, and `Notation` chooses it.
"""

import re
from datetime import date
from typing import Final

#: Other marks than a point and a comma can only separate thousands.
_SPACES: Final = " '\u2019\u00a0\u202f"
_NUMBER: Final = (
    r"(?P<sign>[-+\u2212]?)(?=[.,]?\d)"
    r"(?P<whole>\d*|[1-9]\d{0,2}(?P<group>[%s])\d{3}(?:(?P=group)\d{3})*)"
    r"(?:[%s](?P<fraction>\d*))?(?(group)|(?P<exponent>[eE][-+]?\d+)?)"
)
#: The pattern of a number, by its decimal mark.
_NUMBERS: Final = {"point": _NUMBER % (f",{_SPACES}", "."), "comma": _NUMBER % (f".{_SPACES}", ",")}

_MONTHS: Final = (
    "january february march april may june july august september october november december".split()  # noqa: SIM905
)
_CLOCK: Final = (
    r"(?P<hour>\d\d?):(?P<minute>\d\d)(?P<second>:\d\d(?:[.,]\d+)?)?\s*(?P<half>[AP]M)?\s*"
    r"(?:(?P<utc>Z|UTC|GMT)|(?P<offset>[-+]\d\d)(?::?(?P<offset_minutes>\d\d))?)?"
)
_PART: Final = r"(\d{1,4}|[a-z]{3,9})"
_DATE: Final = rf"{_PART}[-/. ] ?{_PART}[-/., ] ?(\d{{1,4}})(?:(?:T|,? +){_CLOCK})?"


def respell_number(text: str, decimal_mark: str) -> str | None:
    """Return a number such as ``1,234.50`` as in JSON, or None if it is none with this decimal mark."""
    if (parts := re.fullmatch(_NUMBERS[decimal_mark], text)) is None:
        return None
    whole = parts["whole"].replace(parts["group"] or " ", "").lstrip("0") or "0"
    fraction = parts["fraction"] or ""
    sign = "" if parts["sign"] in ("", "+") else "-"
    return f"{sign}{whole}{fraction and '.'}{fraction}{parts['exponent'] or ''}"


def respell_time(text: str) -> str:
    """Return a time of day such as ``2:30 PM`` as in RFC 3339, and any other text unchanged."""
    parts = re.fullmatch(_CLOCK, text, re.IGNORECASE)
    return text if parts is None else _clock(parts)


def respell_date(text: str, date_order: str, *, has_time: bool) -> str | None:
    """Return a date such as ``31.01.2026 9:05`` as in RFC 3339, or None if it is none in this order.

    The result has a time if ``has_time``. A date alone stands for its midnight, and the reverse, because
    spreadsheets have one type for both. Raises `ValueError` for a mistake that no order explains.
    """
    if (parts := re.fullmatch(_DATE, text, re.IGNORECASE)) is None:
        if re.fullmatch(r"\d{5}(?:[.,]\d+)?", text):
            raise ValueError("this is a spreadsheet's serial number; format the column as dates")
        return None
    if (day := _day(parts[1], parts[2], parts[3], date_order)) is None:
        return None
    clock = _clock(parts) if parts["hour"] else "00:00:00"
    if has_time:
        return f"{day}T{clock}"
    if clock.strip("0:."):
        raise ValueError("expected a date, but the cell has a time too")
    return str(day)


def _day(first: str, second: str, third: str, date_order: str) -> date | None:
    if first.isdigit() and len(first) == 4:
        year, month, day = first, second, third
    elif len(third) != 4:
        raise ValueError("write the year with four digits, as in 2026-03-01")
    elif first.isalpha() or (date_order == "mdy" and second.isdigit()):
        month, day, year = first, second, third
    else:
        day, month, year = first, second, third
    if month.isalpha():
        named = [at for at, name in enumerate(_MONTHS, 1) if name.startswith(month.lower())]
        if not named:
            raise ValueError("write the month as a number or in English, as in 2026-03-01")
        month = str(named[0])
    try:
        return date(int(year), int(month), int(day))
    except ValueError:
        return None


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
