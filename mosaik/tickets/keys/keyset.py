"""A named set of verifying keys that can be rotated while groups run."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final, NoReturn, Self

from mosaik.errors import ConfigError
from mosaik.tickets.keys.base import SigningKey, VerifyingKey

log = logging.getLogger("mosaik.tickets")

#: Maximum keys in a set, and in a validator outside its sets. Each may be tried on every ticket.
MAX_KEYS: Final = 16


class KeySet:
    """A set of verifying keys whose name stays the same when the keys are rotated.

    A key that is added to a validator directly is part of the group id, so replacing it creates a
    different group. A key set contributes only its name. To rotate keys, complete each of these
    steps **on every node** before starting the next:

    1. Call `replace_keys(old, new)`, so that both keys are accepted.
    2. Give every peer a ticket signed with the new key.
    3. Call `replace_keys(new)`. Tickets signed with the old key are now rejected, and the bonds
       that depend on them are closed.

    A node that misses step 1 rejects the new tickets. A node that misses step 3 keeps accepting the
    old ones. In both cases the nodes disagree about whom to admit, but not about the group id.

    Args:
        name: The name that enters validator signatures. It must be the same on every node.
        keys: The initial keys, 1 to 16.

    Raises:
        ConfigError: The name is empty, the number of keys is out of range, or a key is not a
            verifying key.
    """

    __slots__ = ("_keys", "_watchers", "name")

    def __init__(self, name: str, *keys: VerifyingKey) -> None:
        untyped: Any = name
        if not isinstance(untyped, str) or not untyped.isprintable() or not untyped:
            raise ConfigError(
                f"a key set's name must be a non-empty printable string, not {untyped!r}"
            )
        self.name: Final = name
        self._keys = _checked(name, keys)
        self._watchers: dict[object, Callable[[], None]] = {}

    @property
    def keys(self) -> tuple[VerifyingKey, ...]:
        """The current keys."""
        return self._keys

    def replace_keys(self, *keys: VerifyingKey) -> None:
        """Replace all keys of the set.

        Call this on the event loop's thread, because groups revalidate their peers' tickets
        immediately.

        Raises:
            ConfigError: There are not 1 to 16 keys, or one is not a verifying key. The set is
                unchanged.
        """
        before = self._keys
        self._keys = _checked(self.name, keys)
        if set(before) == set(self._keys):
            return
        for changed in list(self._watchers.values()):
            try:
                changed()
            except Exception:  # a failure in one group must not leave the others on the old keys
                log.exception("a watcher of the key set %s failed", self.name)

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        """Call `changed` after each rotation. Return a function that unsubscribes."""
        # Each subscription has its own identity, even if the callback is the same.
        token = object()
        self._watchers[token] = changed

        def unwatch() -> None:
            self._watchers.pop(token, None)

        return unwatch

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self  # a copy would miss later rotations

    def __reduce__(self) -> NoReturn:
        raise TypeError("a KeySet is not pickled, because the copy would miss later rotations")

    def __repr__(self) -> str:
        return f"KeySet({self.name!r}, {', '.join(map(repr, self._keys))})"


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
