"""Validation of settings: durations, node names, keys, and suggestions for misspelled names."""

import math
import re
import socket
from collections.abc import Iterable
from datetime import timedelta
from difflib import get_close_matches
from typing import Final

from mosaik.errors import ConfigError

#: A duration as callers pass it. mosaik stores durations as seconds.
Seconds = float | timedelta
#: The length and the characters of a node's name. Other nodes print it, so it must be harmless.
MAX_NAME: Final = 64
NAME_CHARACTERS: Final = "A-Za-z0-9._@/-"
#: Limit: The key of a timer or task, or a queue's name
#: Value: {_MAX_KEY} characters
#: Beyond it: `CommandFailed`
#: Remedy: Use a hash.
_MAX_KEY: Final = 1024


def check_node_name(name: object) -> str:
    """Return the name of a member or client, by default the host name. Raise `ConfigError` if invalid."""
    if name is None:
        return re.sub(f"[^{NAME_CHARACTERS}]", "_", socket.gethostname())[:MAX_NAME]
    return check_name("node_name", name)


def check_name(what: str, name: object) -> str:
    """Return a name that is safe to print, or raise `ConfigError`."""
    if isinstance(name, str) and re.fullmatch(f"[{NAME_CHARACTERS}]{{1,{MAX_NAME}}}", name):
        return name
    raise ConfigError(
        f"{what} is {name!r:.100}; use 1 to {MAX_NAME} of the characters {NAME_CHARACTERS}"
    )


def check_key(key: object, what: str = "key") -> str:
    """Return a valid key of a timer or a task, or the name of a queue, or raise `ConfigError`."""
    if not isinstance(key, str) or len(key) > _MAX_KEY:
        raise ConfigError(f"{what} must be a str of up to {_MAX_KEY} characters, not {key!r:.100}")
    return str.__str__(key)  # A subclass of str may not survive a snapshot.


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
