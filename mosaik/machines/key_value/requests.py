"""The commands and queries of `KeyValue`, with their limits and results.

A request checks the limits when it is created, and again when it is decoded.
"""

from __future__ import annotations

from typing import Final

import msgspec

from mosaik.errors import ConfigError, FrameTooLarge
from mosaik.machines.calls import Command, Query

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


class Item(msgspec.Struct, frozen=True, array_like=True, tag=True, gc=False):
    """A key with its value.

    Attributes:
        key: The key.
        value: The value.
        revision: The revision of the last put of this key.
        lease: The id of the lease whose end deletes the key, or 0. A key with a TTL has its own.
    """

    key: str
    value: bytes
    revision: int
    lease: int = 0


class Page(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Consecutive items, all read at one revision.

    Attributes:
        items: The items in the order of their keys.
        revision: The store's revision at the time of the read.
        more: Whether further keys have the prefix. Pass the last key as ``after`` to read them.
    """

    items: tuple[Item, ...]
    revision: int
    more: bool


class Claim(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """A lease's place in the queue of a lock.

    `token` is the fencing token, or 0 while the lease waits. An event after `revision` announces the grant.
    """

    lease: int
    token: int
    revision: int


class Holder(msgspec.Struct, frozen=True, array_like=True):
    """The holder of a lock, or the winner of an election.

    Attributes:
        value: The value that it passed when it asked for the lock.
        token: Its fencing token.
    """

    value: bytes
    token: int


class LockState(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The state of a lock.

    Attributes:
        holder: The holder, or None if the lock is free.
        waiters: The number of leases that wait for the lock.
        revision: The store's revision at the time of the read.
    """

    holder: Holder | None
    waiters: int
    revision: int


class LeaseRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A lease.

    Attributes:
        id: Its id. Ids increase and are never reused.
        ttl: Its time to live in seconds.
        renewed: The log index of its grant or last renewal.
        is_private: True if it implements the TTL of one key, and ends when that key changes.
        lock: The name of the lock that it holds or waits for, if any.
        value: What the lock's observers see while it holds the lock.
        token: Its fencing token, or 0 unless it holds the lock.
        since: The clock of the first checkpoint that named `renewed`, or None.
        owner, nonce: Those of its `Acquire`.
    """

    id: int
    ttl: float
    renewed: int
    is_private: bool = False
    lock: str = ""
    value: bytes = b""
    token: int = 0
    since: float | None = None
    owner: str = ""
    nonce: int = 0


class Claimants(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """One page of holders and waiters, by lock and then in the order of its queue. Empty after the last."""

    items: tuple[LeaseRecord, ...]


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


class Checkpoint(_Request, Command[bool], frozen=True):
    """Advance the clock of the leases, and return True if that was valid. The leader proposes it.

    The leader of `term` read `clock`, in seconds, when it had applied the renewals up to the index `renewed`.
    """

    clock: float
    renewed: int
    term: int


class Acquire(_Request, Command[Claim | None], frozen=True):
    """Create a lease of `ttl` seconds and append it to the queue of a lock.

    Lock names are separate from keys. Observers see `value` while the lease holds the lock. If the lock is
    held and `wait` is False, change nothing and return None. `owner` describes the process to operators.
    `nonce` is a random number for `Withdraw`, or 0. A repeated one returns the first request's claim.
    """

    name: str
    ttl: float
    value: bytes = b""
    wait: bool = True
    owner: str = ""
    nonce: int = 0

    def __post_init__(self) -> None:
        check_key(self.name)
        check_ttl(self.ttl)
        check_value(self.value)
        check_prefix(self.owner)


class Withdraw(_Request, Command[bool], frozen=True):
    """End the lease of an `Acquire` whose reply may be lost. Return False if there is none."""

    nonce: int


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


class GetClaimants(_Request, Query[Claimants], frozen=True):
    """Return the next holders and waiters of the locks with a prefix, after a lock's name and a lease."""

    prefix: str = ""
    after: tuple[str, int] = ("", 0)

    def __post_init__(self) -> None:
        check_prefix(self.prefix)


_LeaseCommand = Grant | Renew | Revoke | Expire | Checkpoint | Acquire | Withdraw
KeyValueCommand = Put | Delete | DeletePrefix | Transaction | _LeaseCommand
KeyValueQuery = Get | GetPage | GetRevision | GetClaim | GetLock | GetClaimants
