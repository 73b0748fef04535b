"""Validation of settings: durations, and suggestions for misspelled names."""

from __future__ import annotations

import math
from collections.abc import Iterable
from datetime import timedelta
from difflib import get_close_matches

from mosaik.errors import ConfigError

#: A duration as callers pass it. mosaik stores durations as seconds.
Seconds = float | timedelta


def seconds(name: str, value: object, *, least: float = 0.0, most: float = 10**7) -> float:
    """Convert the setting `name` to seconds from `least` to `most`, or raise `ConfigError`."""
    if isinstance(value, timedelta):
        value = value.total_seconds()
    if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value):
        raise ConfigError(f"{name} must be a number of seconds or a timedelta, not {value!r}")
    if not least <= value <= most:
        raise ConfigError(f"{name} is {value} s; it must be from {least} s to {most} s")
    return float(value)


def nearest(name: str, known: Iterable[str]) -> str:
    """Return the known name that is most similar to `name`, or "" if none is similar."""
    return next(iter(get_close_matches(name, sorted(known), 1)), "")


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return a hint for an error about an unknown name: the most similar known name, or all of them."""
    names = sorted(known)
    if near := nearest(name, names):
        return f"did you mean {near}?"
    return f"known names: {', '.join(names)}" if names else "there are none"
