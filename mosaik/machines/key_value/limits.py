"""The limits of `KeyValue`. A request checks them when it is created, and again when it is decoded."""

from __future__ import annotations

from typing import Final

from mosaik.errors import ConfigError, FrameTooLarge

#: The longest key or lock name, in UTF-8.
MAX_KEY_BYTES: Final = 4096
_MAX_SHORT_KEY: Final = MAX_KEY_BYTES // 4
MAX_VALUE_BYTES: Final = 1 << 20
#: The most conditions and changes in one transaction, and the most bytes of their keys and values.
MAX_OPERATIONS: Final = 128
MAX_TRANSACTION_BYTES: Final = 4 << 20
#: The most keys that one command deletes, and therefore the most keys of one lease.
MAX_KEYS_PER_COMMAND: Final = 1000
MAX_PAGE_ITEMS: Final = 1000
#: The range of a time to live, in seconds.
MIN_TTL: Final = 0.1
MAX_TTL: Final = 366 * 86400


def check_size(what: str, size: int, limit: int, unit: str, remedy: str) -> None:
    """Raise `FrameTooLarge` if ``size`` exceeds ``limit``."""
    if size > limit:
        raise FrameTooLarge(f"{what} has {size:,} {unit}; the limit is {limit:,}. {remedy}")


def check_prefix(prefix: object) -> None:
    """Raise `ConfigError` or `FrameTooLarge` unless the argument is a valid key or empty."""
    if not isinstance(prefix, str):
        raise ConfigError(f"a key must be a str, not {type(prefix).__name__}")
    size = len(prefix.encode(errors="replace"))
    check_size("the key", size, MAX_KEY_BYTES, "bytes", "Use a shorter key")
    if "\0" in prefix:
        raise ConfigError(f"the key {prefix!r} contains a NUL character, which is reserved")


def check_key(key: object) -> None:
    """Raise `ConfigError` or `FrameTooLarge` unless the argument is a valid key or lock name."""
    # Every replica checks every command, so accept a short key at once. A character has up to 4 bytes.
    if type(key) is str and 0 < len(key) <= _MAX_SHORT_KEY and "\0" not in key:
        return
    check_prefix(key)
    if not key:
        raise ConfigError("a key must not be empty")


def check_value(value: object) -> None:
    """Raise `ConfigError` or `FrameTooLarge` unless the argument is a valid value."""
    if not isinstance(value, bytes):
        raise ConfigError(f"a value must be bytes, not {type(value).__name__}; encode it first")
    if len(value) > MAX_VALUE_BYTES:
        remedy = "Store large values elsewhere and replicate a reference"
        check_size("the value", len(value), MAX_VALUE_BYTES, "bytes", remedy)


def check_ttl(ttl: object) -> None:
    """Raise `ConfigError` unless the argument is a valid time to live."""
    if not isinstance(ttl, int | float) or not MIN_TTL <= ttl <= MAX_TTL:
        raise ConfigError(f"ttl must be from {MIN_TTL} to {MAX_TTL:,} seconds, not {ttl!r}")
