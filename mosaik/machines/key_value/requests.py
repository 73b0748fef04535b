"""The commands and queries of `KeyValue`. Creating one that exceeds a limit raises at once."""

from __future__ import annotations

import msgspec

from mosaik.errors import ConfigError
from mosaik.machines.calls import Command, Query
from mosaik.machines.key_value.limits import (
    MAX_OPERATIONS,
    MAX_PAGE_ITEMS,
    MAX_TRANSACTION_BYTES,
    check_key,
    check_prefix,
    check_size,
    check_ttl,
    check_value,
)
from mosaik.machines.key_value.results import Claim, Item, LockState, Page


class _Request(
    msgspec.Struct, frozen=True, tag=True, forbid_unknown_fields=True, omit_defaults=True
):
    """The encoding that all requests share."""


class Put(_Request, Command[int], frozen=True):
    """Set a key, and return the new revision. The key's earlier TTL or lease no longer applies.

    Attributes:
        key: The key.
        value: The value.
        ttl: Seconds after which the key is deleted, or None.
        lease: The id of a lease whose end deletes the key, or 0.
    """

    key: str
    value: bytes
    ttl: float | None = None
    lease: int = 0

    def __post_init__(self) -> None:
        check_key(self.key)
        check_value(self.value)
        if self.ttl is not None:
            check_ttl(self.ttl)
            if self.lease:
                raise ConfigError(f"the key {self.key!r} has both a ttl and a lease; pass only one")


class Delete(_Request, Command[bool], frozen=True):
    """Delete a key, and return whether it existed."""

    key: str

    def __post_init__(self) -> None:
        check_key(self.key)


class DeletePrefix(_Request, Command[int], frozen=True):
    """Delete the first 1,000 keys that have a prefix, and return how many were deleted."""

    prefix: str

    def __post_init__(self) -> None:
        check_prefix(self.prefix)


class RevisionIs(_Request, frozen=True):
    """The condition that a key was last put at a revision. Revision 0 means that it does not exist."""

    key: str
    revision: int

    def __post_init__(self) -> None:
        check_key(self.key)


class ValueIs(_Request, frozen=True):
    """The condition that a key has a value. None means that it does not exist."""

    key: str
    value: bytes | None

    def __post_init__(self) -> None:
        check_key(self.key)
        if self.value is not None:
            check_value(self.value)


class LeaseIsAlive(_Request, frozen=True):
    """The condition that a lease has not ended. An acquired lock is held for as long as its lease."""

    lease: int


Condition = RevisionIs | ValueIs | LeaseIsAlive


class Transaction(_Request, Command[int | None], frozen=True):
    """If all conditions hold, make the changes in order and return the new revision. Otherwise None."""

    when: tuple[Condition, ...]
    then: tuple[Put | Delete, ...]

    def __post_init__(self) -> None:
        conditions: tuple[object, ...] = self.when  # An untyped caller may pass anything.
        if any(isinstance(part, Put | Delete) for part in conditions):
            raise ConfigError("`when` takes conditions; pass Put and Delete as `then`")
        parts, remedy = (*self.when, *self.then), "Split it"
        check_size("the transaction", len(parts), MAX_OPERATIONS, "conditions and changes", remedy)
        size = sum(
            len(getattr(part, "key", "")) + len(getattr(part, "value", None) or b"")
            for part in parts
        )
        check_size("the transaction", size, MAX_TRANSACTION_BYTES, "bytes", remedy)


class Grant(_Request, Command[int], frozen=True):
    """Create a lease that expires ``ttl`` seconds after its last renewal, and return its id."""

    ttl: float

    def __post_init__(self) -> None:
        check_ttl(self.ttl)


class Renew(_Request, Command[bool], frozen=True):
    """Restart a lease's TTL. Return False if the lease has ended."""

    lease: int


class Revoke(_Request, Command[bool], frozen=True):
    """End a lease, which deletes its keys and releases its lock. Return False if it had ended."""

    lease: int


class Expire(_Request, Command[bool], frozen=True):
    """End a lease whose TTL has passed, and return True if that was valid. The leader proposes it.

    `renewed` is the log index of the last renewal that it had applied. It measured the TTL in `term`.
    """

    lease: int
    renewed: int
    term: int


class Acquire(_Request, Command[Claim | None], frozen=True):
    """Create a lease of `ttl` seconds and append it to the queue of a lock.

    Lock names are separate from keys. Observers see `value` while the lease holds the lock. If the lock is
    held and `wait` is False, change nothing and return None.
    """

    name: str
    ttl: float
    value: bytes = b""
    wait: bool = True

    def __post_init__(self) -> None:
        check_key(self.name)
        check_ttl(self.ttl)
        check_value(self.value)


class Get(_Request, Query[Item | None], frozen=True):
    """Return a key's item, or None if it does not exist."""

    key: str

    def __post_init__(self) -> None:
        check_key(self.key)


class GetPage(_Request, Query[Page], frozen=True):
    """Return up to ``limit`` items whose keys have a prefix and are greater than ``after``."""

    prefix: str = ""
    after: str = ""
    limit: int = MAX_PAGE_ITEMS

    def __post_init__(self) -> None:
        check_prefix(self.prefix)
        check_prefix(self.after)
        if not 1 <= self.limit <= MAX_PAGE_ITEMS:
            raise ConfigError(f"limit must be from 1 to {MAX_PAGE_ITEMS:,}, not {self.limit}")


class GetRevision(_Request, Query[int], frozen=True):
    """Return the store's revision."""


class GetClaim(_Request, Query[Claim | None], frozen=True):
    """Return a lease's place in the queue of its lock, or None if the lease has ended."""

    lease: int


class GetLock(_Request, Query[LockState], frozen=True):
    """Return the state of a lock."""

    name: str

    def __post_init__(self) -> None:
        check_key(self.name)


KeyValueCommand = (
    Put | Delete | DeletePrefix | Transaction | Grant | Renew | Revoke | Expire | Acquire
)
KeyValueQuery = Get | GetPage | GetRevision | GetClaim | GetLock
