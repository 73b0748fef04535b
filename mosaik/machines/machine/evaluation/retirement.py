"""The last step of a migration: remove retired state from the rows, and check that the timers still fit."""

from collections.abc import Collection

from mosaik.encoding.records import NEVER
from mosaik.errors import ConfigError
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.declarations.schedule import Timer, timers_in
from mosaik.machines.machine.rows.store import Rows
from mosaik.schema.calls.names import name_in


def find_timer_of(rows: Rows, names: Collection[str]) -> Timer | None:
    """Return a timer that holds one of these commands."""
    timers = timers_in(rows) if names else ()
    return next((timer for timer in timers if name_in(timer.command) in names), None)


def require_timers_fit(definition: Definition, rows: Rows, version: int) -> None:
    """Raise `ConfigError` if a timer has a command that a version of this code retires or lacks."""
    retired = {each.method.name: each.method.retired for each in definition.commands.values()}
    for timer in timers_in(rows):
        name = name_in(timer.command)
        if name not in retired and not name.startswith("@"):
            raise ConfigError(
                f"the command {name} was removed, but the timer {timer.key!r} would run it. Declare "
                "it again until such timers have fired, or use `mosaik timer cancel`"
            )
        if retired.get(name, NEVER) <= version:
            raise ConfigError(
                f"version {version} retires the command {name}, but the timer {timer.key!r} would "
                "run it. Let such timers fire, or cancel or replace them in migrate()"
            )
