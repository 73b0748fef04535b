"""`Cron`, the calendar schedule of a periodic task. Only the leader computes the times at which it is due."""

from datetime import datetime
from typing import Final
from zoneinfo import ZoneInfo

import msgspec
from cronsim import CronSim, CronSimError

from mosaik.errors import ConfigError

_MAX_EXPRESSION: Final = 500


class Cron(msgspec.Struct, frozen=True, array_like=True):
    """An expression of Debian's cron, and the IANA name of the zone whose clocks it reads."""

    expression: str
    timezone: str

    def next_after(self, time_ms: int) -> int:
        """Return the first scheduled time after a log time, both in Unix milliseconds."""
        start = datetime.fromtimestamp(time_ms // 1000, ZoneInfo(self.timezone))
        instants = (round(each.timestamp()) * 1000 for each in CronSim(self.expression, start))
        # In the hour that autumn repeats, cronsim's first results can lie in the past.
        return next(each for each in instants if each > time_ms)


def check_cron(expression: object, timezone: object) -> Cron:
    """Return a `Cron`, or raise `ConfigError` if the expression or zone is invalid or never matches."""
    zone = str(timezone)
    try:
        ZoneInfo(zone)
    except KeyError, OSError, ValueError:
        raise ConfigError(
            f"timezone must be an IANA name such as 'Europe/Berlin', not {timezone!r:.100}"
        ) from None
    refusal = (
        f"cron={expression!r:.100} is invalid. Give the minute, hour, day, month and weekday, as in "
        "'0 3 * * *'"
    )
    # Schedulers disagree on whether a sixth field is the second or the year.
    if type(expression) is not str or len(expression.split()) != 5:
        raise ConfigError(refusal)
    if len(expression) > _MAX_EXPRESSION:
        raise ConfigError(f"{refusal}, in up to {_MAX_EXPRESSION} characters")
    cron = Cron(expression, zone)
    try:
        cron.next_after(0)
    except (CronSimError, StopIteration, ValueError) as error:
        raise ConfigError(f"{refusal}. {str(error) or 'No date matches it'}") from None
    return cron
