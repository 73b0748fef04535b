"""A named set of verifying keys, exchanged while groups run.

Keys that a validator is given one by one are part of its signature, and so of the group's id: exchanging
one of them makes another group. A set enters by its name alone. It is rotated in three steps, each done
**at every node** before the next begins, since each node judges by the keys that it was given itself:

1. ``keys.replace_keys(old, new)``: both are accepted;
2. every peer gets a ticket that the new key signed;
3. ``keys.replace_keys(new)``: what the old key signed is refused from now on, and bonds that stand on it
   end.

A node that is left out of step 1 refuses the new tickets, and one left out of step 3 goes on to accept the
old: nodes disagree about who is a member's peer, though not about who is in which group.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final, NoReturn, Self

from mosaik.errors import ConfigError
from mosaik.tickets.keys.base import SigningKey, VerifyingKey

__all__ = ["MAX_KEYS", "KeySet", "check_verifying_key"]

log = logging.getLogger("mosaik.tickets")

#: How many keys a set, or a validator beside its sets, may have: each is tried on each ticket.
MAX_KEYS: Final = 16


class KeySet:
    """Verifying keys under a name that does not change when they do.

    Args:
        name: names the set in the signatures of validators; equal at every node.
        keys: what it holds at first.

    Raises:
        ConfigError: the name is empty, there are no keys or more than `MAX_KEYS`, or one does not verify.
    """

    __slots__ = ("_keys", "_watchers", "name")

    def __init__(self, name: str, *keys: VerifyingKey) -> None:
        untyped: Any = name
        if not isinstance(untyped, str) or not untyped.isprintable() or not untyped:
            raise ConfigError(f"a key set's name is printable text, not {untyped!r}")
        self.name: Final = name
        self._keys = _checked(name, keys)
        self._watchers: list[Callable[[], None]] = []

    @property
    def keys(self) -> tuple[VerifyingKey, ...]:
        """What it holds now."""
        return self._keys

    def replace_keys(self, *keys: VerifyingKey) -> None:
        """Accepts what these keys sign from now on, and nothing else; see above for the order of steps.

        Call it in the event loop's thread: groups look at their peers' tickets again at once.

        Raises:
            ConfigError: there are no keys or more than `MAX_KEYS`, or one does not verify. Nothing changed.
        """
        before = self._keys
        self._keys = _checked(self.name, keys)
        if set(before) == set(self._keys):
            return
        for changed in list(self._watchers):
            try:
                changed()
            except Exception:  # one group's trouble must not keep the others on the old keys
                log.exception("a watcher of the key set %s failed", self.name)

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        """Has ``changed`` called after each exchange, until the returned function is called."""
        # Wrapped, so that one function that watches twice is not forgotten twice.
        watcher = _Watcher(changed)
        self._watchers.append(watcher)

        def unwatch() -> None:
            if watcher in self._watchers:
                self._watchers.remove(watcher)

        return unwatch

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self  # a copy would not hear of the next rotation

    def __reduce__(self) -> NoReturn:
        raise TypeError("a KeySet is not pickled: its copy would not hear of the next rotation")

    def __repr__(self) -> str:
        return f"KeySet({self.name!r}, {', '.join(map(repr, self._keys))})"


class _Watcher:
    __slots__ = ("_changed",)

    def __init__(self, changed: Callable[[], None]) -> None:
        self._changed = changed

    def __call__(self) -> None:
        self._changed()


def check_verifying_key(key: Any) -> VerifyingKey:
    """The key, if it verifies.

    Raises:
        ConfigError: it does not.
    """
    if isinstance(key, VerifyingKey):
        return key
    if isinstance(key, SigningKey):
        raise ConfigError(f"{type(key).__name__} signs; a validator takes its verifying_key()")
    raise ConfigError(
        f"a validator takes keys such as Hs256, Es256 or EdDsa, not {type(key).__name__}"
    )


def _checked(name: str, keys: tuple[VerifyingKey, ...]) -> tuple[VerifyingKey, ...]:
    unique = tuple(dict.fromkeys(map(check_verifying_key, keys)))
    if not unique:
        raise ConfigError(f"the key set {name!r} has no keys, so nobody could be let in")
    if len(unique) > MAX_KEYS:
        raise ConfigError(f"the key set {name!r} has {len(unique)} keys; at most {MAX_KEYS}")
    return unique
