"""A named set of verifying keys that can be rotated while groups run."""

from collections.abc import Callable
from typing import Any, Final

from mosaik._util.logging import get_logger
from mosaik.errors import ConfigError
from mosaik.tickets.keys.base import SigningKey, VerifyingKey

log = get_logger("mosaik.tickets")

#: Maximum keys in a set, and in a validator outside its set. Each may be tried on every ticket.
MAX_KEYS: Final = 16


class KeySet:
    """The replaceable keys of a validator that `Jwt.key_set` created.

    Every validator that is derived from that one shares this object, so a rotation applies to all of them.
    """

    __slots__ = ("_watchers", "keys", "name")

    def __init__(self, name: str, *keys: VerifyingKey) -> None:
        untyped: Any = name
        if not isinstance(untyped, str) or not untyped.isprintable() or not untyped:
            raise ConfigError(
                f"a key set's name must be a non-empty printable string, not {untyped!r}"
            )
        self.name: Final = name
        self.keys = _checked(name, keys)
        self._watchers: dict[object, Callable[[], None]] = {}

    def replace_keys(self, *keys: VerifyingKey) -> None:
        before = self.keys
        self.keys = _checked(self.name, keys)
        if set(before) == set(self.keys):
            return
        for changed in list(self._watchers.values()):
            try:
                changed()
            except Exception:  # a failure in one group must not leave the others on the old keys
                log.exception("a watcher of the key set %s failed", self.name)

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        # Each subscription has its own identity, even if the callback is the same.
        token = object()
        self._watchers[token] = changed

        def unwatch() -> None:
            self._watchers.pop(token, None)

        return unwatch

    def __repr__(self) -> str:
        return f"KeySet({self.name!r}, {', '.join(map(repr, self.keys))})"


def check_verifying_key(key: Any) -> VerifyingKey:
    """Return `key` if it is a verifying key, or raise `ConfigError`."""
    if isinstance(key, VerifyingKey):
        return key
    if isinstance(key, SigningKey):
        raise ConfigError(
            f"{type(key).__name__} is a signing key; a validator takes its verifying_key()"
        )
    raise ConfigError(
        f"a validator takes keys such as Hs256, Es256 or EdDsa, not {type(key).__name__}"
    )


def _checked(name: str, keys: tuple[VerifyingKey, ...]) -> tuple[VerifyingKey, ...]:
    unique = tuple(dict.fromkeys(map(check_verifying_key, keys)))
    if not unique:
        raise ConfigError(f"the key set {name!r} has no keys, so it would reject every peer")
    if len(unique) > MAX_KEYS:
        raise ConfigError(f"the key set {name!r} has {len(unique)} keys; the limit is {MAX_KEYS}")
    return unique
