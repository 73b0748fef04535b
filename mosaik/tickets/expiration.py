"""The expiry time of a ticket."""

import datetime as clock
import math
import time

import msgspec

from mosaik._util.validation import Seconds, seconds
from mosaik.errors import ConfigError

#: Maximum duration of a ticket or of a validator's limit, in seconds: about 300 years.
MAX_DURATION = 10.0**10
#: Maximum timestamp, in seconds since 1970. Beyond it a float cannot represent every second.
MAX_TIME = 2**53

_MAX_DATETIME = clock.datetime.max.replace(tzinfo=clock.UTC)


def to_timestamp(name: str, value: object) -> float:
    """Convert a number or an aware `datetime` to seconds since 1970. `name` is used in errors."""
    if isinstance(value, clock.datetime):
        if value.utcoffset() is None:
            raise ConfigError(
                f"{name} has no time zone, so machines would interpret it differently; "
                "write datetime(..., tzinfo=UTC)"
            )
        value = value.timestamp()
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ConfigError(
            f"{name} must be a datetime or a number of seconds since 1970, not "
            f"{type(value).__name__}"
        )
    if not 0 <= value <= MAX_TIME:  # also rejects NaN
        raise ConfigError(f"{name} must be between 0 and 2^53 seconds since 1970")
    return float(value)


class Expiration(msgspec.Struct, frozen=True, order=True):
    """The time at which a ticket stops being valid, or never.

    Expirations are ordered by time, and `never()` is the greatest. Methods that depend on the
    current time take `now`, in seconds since 1970, and default to the wall clock. A validator
    should pass the `now` that it was called with.

    Attributes:
        seconds: Seconds since 1970, or infinity for never.

    Raises:
        ConfigError: `seconds` is neither infinite nor between 0 and 2^53.
    """

    seconds: float

    def __post_init__(self) -> None:
        # Validation also excludes NaN, which would break the ordering.
        if self.seconds != math.inf:
            msgspec.structs.force_setattr(
                self, "seconds", to_timestamp("an expiration", self.seconds)
            )

    @classmethod
    def never(cls) -> Expiration:
        """Return the expiration of a ticket that never expires."""
        return cls(math.inf)

    @classmethod
    def at(cls, when: clock.datetime | float) -> Expiration:
        """Return the expiration at an aware `datetime`, or at a time in seconds since 1970.

        Raises:
            ConfigError: The time has no time zone, or is not between 0 and 2^53 seconds.
        """
        return cls(to_timestamp("an expiration", when))

    @classmethod
    def after(cls, duration: Seconds, now: float | None = None) -> Expiration:
        """Return the expiration `duration` from now, given in seconds or as a `timedelta`.

        Raises:
            ConfigError: The duration is not between 0 and 10^10 seconds.
        """
        return cls(_now(now) + seconds("the time until an expiration", duration, most=MAX_DURATION))

    @property
    def is_never(self) -> bool:
        """True if the ticket never expires."""
        return self.seconds == math.inf

    @property
    def datetime(self) -> clock.datetime | None:
        """The time in UTC, capped at the end of the year 9999, or None for never."""
        if self.is_never:
            return None
        if self.seconds >= _MAX_DATETIME.timestamp():
            return _MAX_DATETIME
        return clock.datetime.fromtimestamp(self.seconds, clock.UTC)

    def is_expired(self, now: float | None = None) -> bool:
        """Return True if `now` is at or after the expiry time."""
        return self.seconds <= _now(now)

    def remaining(self, now: float | None = None) -> float | None:
        """Return the seconds until expiry: 0.0 if expired, None for never."""
        return None if self.is_never else max(0.0, self.seconds - _now(now))

    def __str__(self) -> str:
        when = self.datetime
        return "never" if when is None else when.isoformat()

    def __repr__(self) -> str:
        return f"Expiration({self})"


def _now(now: float | None) -> float:
    return time.time() if now is None else now
