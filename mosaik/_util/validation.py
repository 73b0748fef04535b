"""Lengths of time, as people give them and as they are kept.

What a misspelt name was probably meant to be.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from datetime import timedelta
from difflib import get_close_matches

from mosaik.errors import ConfigError

__all__ = ["Seconds", "did_you_mean", "nearest", "seconds"]


#: Durations are given in seconds or as a ``timedelta``, and kept as seconds.
Seconds = float | timedelta


def seconds(name: str, value: object, *, least: float = 0.0, most: float = 10**7) -> float:
    """A duration in seconds.

    Raises:
        ConfigError: it is neither a number nor a ``timedelta``, or out of range; names it.
    """
    if isinstance(value, timedelta):
        value = value.total_seconds()
    if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value):
        raise ConfigError(f"{name} is a number of seconds or a timedelta, not {value!r}")
    if not least <= value <= most:
        raise ConfigError(f"{name} is {value} s; it must be from {least} s to {most} s")
    return float(value)


def nearest(name: str, known: Iterable[str]) -> str:
    """The known name that a misspelt one may stand for; empty when none is like it."""
    return next(iter(get_close_matches(name, sorted(known), 1)), "")


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """The end of an error message about an unknown name: the nearest known one, or all of them."""
    names = sorted(known)
    if near := nearest(name, names):
        return f"did you mean {near}?"
    return f"there are: {', '.join(names)}" if names else "there are none"
