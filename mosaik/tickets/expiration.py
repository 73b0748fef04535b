"""When something ends to be valid: at a moment, or never."""

from __future__ import annotations

import datetime as clock
import math
import time

import msgspec

from mosaik._util.validation import Seconds, seconds
from mosaik.errors import ConfigError

__all__ = ["MAX_DURATION", "MAX_TIME", "Expiration", "to_timestamp"]

#: The longest duration of a rule or ticket, in seconds: about 300 years.
MAX_DURATION = 10.0**10
#: The last moment that is told from the one before it by whole seconds, in seconds since 1970.
MAX_TIME = 2**53

_HOUR = 3600.0
_MAX_DATETIME = clock.datetime.max.replace(tzinfo=clock.UTC)


def to_timestamp(name: str, value: object) -> float:
    """A moment in seconds since 1970, from a number of those or an aware ``datetime``.

    Raises:
        ConfigError: it is neither, lies before 1970 or after `MAX_TIME`, or has no time zone; names it.
    """
    if isinstance(value, clock.datetime):
        if value.utcoffset() is None:
            raise ConfigError(
                f"{name} has no time zone, so it is another moment on each machine; "
                "write datetime(..., tzinfo=UTC)"
            )
        value = value.timestamp()
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ConfigError(
            f"{name} is a datetime or a number of seconds since 1970, not {type(value).__name__}"
        )
    if not 0 <= value <= MAX_TIME:  # false for NaN, too
        raise ConfigError(f"{name} is not from 0 to 2^53 seconds since 1970")
    return float(value)


class Expiration(msgspec.Struct, frozen=True, order=True):
    """The moment from which something is not valid any more, or never.

    Totally ordered by time; never is the greatest. Methods that need to know the time take it as ``now``,
    in seconds since 1970; without it they ask the wall clock, which is for people's convenience: code
    that judges passes the node's clock.

    Attributes:
        seconds: the moment in seconds since 1970; infinite for never.

    Raises:
        ConfigError: the moment is neither from 0 to 2^53 nor infinite.
    """

    seconds: float

    def __post_init__(self) -> None:
        # NaN would belong nowhere in the order.
        if self.seconds != math.inf:
            msgspec.structs.force_setattr(
                self, "seconds", to_timestamp("an expiration", self.seconds)
            )

    @classmethod
    def never(cls) -> Expiration:
        """It stays valid."""
        return cls(math.inf)

    @classmethod
    def at(cls, when: clock.datetime | float) -> Expiration:
        """At this moment: an aware ``datetime``, or seconds since 1970.

        Raises:
            ConfigError: a ``datetime`` without a time zone, or a moment before 1970 or after 2^53 s.
        """
        return cls(to_timestamp("an expiration", when))

    @classmethod
    def after(cls, duration: Seconds, now: float | None = None) -> Expiration:
        """So many seconds, or this ``timedelta``, from now.

        Raises:
            ConfigError: the duration is negative or longer than 10^10 s.
        """
        return cls(_now(now) + seconds("the time until an expiration", duration, most=MAX_DURATION))

    @classmethod
    def already_expired(cls, now: float | None = None) -> Expiration:
        """An hour ago."""
        return cls(max(0.0, _now(now) - _HOUR))

    @classmethod
    def in_n_hours(cls, hours: float, now: float | None = None) -> Expiration:
        """So many hours from now."""
        return cls.after(hours * _HOUR, now)

    @classmethod
    def in_1h(cls, now: float | None = None) -> Expiration:
        """An hour from now."""
        return cls.in_n_hours(1, now)

    @classmethod
    def in_3h(cls, now: float | None = None) -> Expiration:
        """Three hours from now."""
        return cls.in_n_hours(3, now)

    @classmethod
    def in_6h(cls, now: float | None = None) -> Expiration:
        """Six hours from now."""
        return cls.in_n_hours(6, now)

    @classmethod
    def in_24h(cls, now: float | None = None) -> Expiration:
        """A day from now."""
        return cls.in_n_hours(24, now)

    @property
    def is_never(self) -> bool:
        """Whether it has no end."""
        return self.seconds == math.inf

    @property
    def datetime(self) -> clock.datetime | None:
        """The moment in UTC; None for never. What lies beyond the year 9999 is shown as its end."""
        if self.is_never:
            return None
        if self.seconds >= _MAX_DATETIME.timestamp():
            return _MAX_DATETIME
        return clock.datetime.fromtimestamp(self.seconds, clock.UTC)

    def is_expired(self, now: float | None = None) -> bool:
        """Whether the moment has come. At the moment itself it has."""
        return self.seconds <= _now(now)

    def remaining(self, now: float | None = None) -> float | None:
        """Seconds until then: 0.0 once it has come, None for never."""
        return None if self.is_never else max(0.0, self.seconds - _now(now))

    def __str__(self) -> str:
        when = self.datetime
        return "never" if when is None else when.isoformat()

    def __repr__(self) -> str:
        return f"Expiration({self})"


def _now(now: float | None) -> float:
    return time.time() if now is None else now
