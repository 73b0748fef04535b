"""`Expiration`: construction, ordering and comparison with the current time."""

import math
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.errors import ConfigError
from mosaik.tickets import Expiration

NOW = 1_800_000_000.0


@pytest.mark.slow
@settings(deadline=None)
@given(st.lists(st.floats(0, 2**53) | st.just(math.inf)))
def test_expirations_sort_by_time_with_never_last(moments: list[float]) -> None:
    ordered = sorted(map(Expiration, moments))
    assert [one.seconds for one in ordered] == sorted(moments)
    assert all(one <= Expiration.never() for one in ordered)
    assert max([*ordered, Expiration.never()]).is_never


def test_at_takes_seconds_and_aware_datetimes() -> None:
    when = datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)
    expiration = Expiration.at(when)
    assert expiration == Expiration.at(when.timestamp())
    assert expiration == Expiration.at(when.astimezone(timezone(timedelta(hours=-5))))
    assert expiration.datetime == when
    assert str(expiration) == "2030-01-02T03:04:05+00:00"
    assert repr(Expiration.never()) == "Expiration(never)"
    assert len({expiration, Expiration.at(when), Expiration.never()}) == 2


@pytest.mark.parametrize(
    ("wrong", "reason"),
    [
        (datetime(2030, 1, 1), "time zone"),  # noqa: DTZ001  # that is the point
        (-1, "2\\^53"),
        (2**53 + 2, "2\\^53"),
        (math.nan, "2\\^53"),
        (-math.inf, "2\\^53"),
        (True, "not bool"),
        ("2030", "not str"),
        (None, "not NoneType"),
    ],
)
def test_expiration_rejects_invalid_time(wrong: Any, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        Expiration.at(wrong)
    if wrong is not True:
        with pytest.raises(ConfigError):
            Expiration(wrong)


def test_is_expired_at_exact_expiry_time() -> None:
    expiration = Expiration.at(NOW)
    assert not expiration.is_expired(NOW - 0.001)
    assert expiration.is_expired(NOW)
    assert expiration.is_expired(NOW + 1)
    assert not Expiration.never().is_expired(1e300)


def test_remaining_is_zero_after_expiry_and_none_for_never() -> None:
    assert Expiration.at(NOW).remaining(NOW - 10) == 10
    assert Expiration.at(NOW).remaining(NOW + 10) == 0.0
    assert Expiration.never().remaining(NOW) is None
    assert Expiration.never().datetime is None
    assert Expiration.never().seconds == math.inf


def test_relative_constructors_add_to_now() -> None:
    assert Expiration.after(90, NOW).seconds == NOW + 90
    assert Expiration.after(timedelta(minutes=2), NOW).seconds == NOW + 120
    assert not Expiration.after(90).is_expired()
    assert Expiration.at(0).is_expired()
    for wrong in (-1, math.inf, math.nan, "1", True):
        with pytest.raises(ConfigError):
            Expiration.after(wrong, NOW)  # type: ignore[arg-type]  # that is the point


def test_datetime_is_capped_at_year_9999() -> None:
    far = Expiration.at(2**53).datetime
    assert far is not None
    assert far.year == 9999
