"""What tests compare of two tables, which may differ in the expired keys that they still hold."""

from mosaik.groups.runtime.machine.keys.table import FirstUse, KeysAhead, KeyTable


def remembered(keys: KeyTable, time_ms: int) -> list[FirstUse]:
    """Return the records that have not expired, without their local numbers."""
    if isinstance(keys, KeysAhead):
        applied = keys._applied
        uses = [*map(applied._read, range(applied._first, applied._stop))]
        uses += [use for use in keys._unapplied.values() if use.number >= applied._stop]
    else:
        uses = [*map(keys._read, range(keys._first, keys._stop))]
    return [use._replace(number=0) for use in uses if use.time_ms >= keys._oldest(time_ms)]


def replicated(keys: KeyTable, time_ms: int) -> object:
    """Return a copy of all that decides about a key."""
    return keys.limits, remembered(keys, time_ms), keys._shares.copy()._live(keys._oldest(time_ms))
