"""Selects groups by a prefix of their hex id."""

from __future__ import annotations

from mosaik.errors import ConfigError
from mosaik.primitives.ids import short


def select_groups(groups: list[bytes], prefix: str | None) -> list[bytes]:
    """Return the one group whose hex id starts with a prefix, or all groups if the prefix is None.

    Raises:
        ConfigError: The prefix matches no group, or several.
    """
    if prefix is None:
        return groups
    matches = [group for group in groups if group.hex().startswith(prefix.lower())]
    if len(matches) == 1:
        return matches
    problem = "several group ids start" if matches else "no group id starts"
    available = ", ".join(short(group) for group in groups) or "none"
    raise ConfigError(f"{problem} with {prefix!r}; available groups: {available}")
