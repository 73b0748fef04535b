"""`KV`, the handle of a `KeyValue` store."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterable
from typing import Final

from mosaik.coordination.lease import Lease
from mosaik.coordination.target import Target, check_target, execute, query, require_cluster
from mosaik.coordination.watching import DEFAULT_TIMEOUT, Watch
from mosaik.errors import LeaseLost
from mosaik.machines.key_value import (
    Condition,
    Delete,
    DeletePrefix,
    Get,
    GetPage,
    GetRevision,
    Grant,
    Item,
    Page,
    Put,
    Transaction,
    ValueIs,
)
from mosaik.machines.key_value.requests import MAX_KEYS_PER_COMMAND, MAX_PAGE_ITEMS, check_prefix


class KV:
    """The keys and values of a group whose machine is `KeyValue`.

    Reads are linearizable. A write is retried through leader changes and applied exactly once.
    Besides the errors that they list, the methods raise:

    * `ConfigError` or `FrameTooLarge`: an argument is invalid or exceeds its limit. Nothing was sent.
    * `Offline`, `OutcomeUnknown` or `QueryOffline`: the group was unavailable for the client's
      timeout, or for 30 seconds through a `Group`. After `OutcomeUnknown`, the write may have been applied.

    Args:
        target: A `Client` or a `Group`.
    """

    def __init__(self, target: Target) -> None:
        self._target: Final = check_target(target)

    async def get(self, key: str) -> Item | None:
        """Return a key's value and revision, or None if the key does not exist."""
        return await query(self._target, Get(key))

    async def page(self, prefix: str = "", *, after: str = "", limit: int = MAX_PAGE_ITEMS) -> Page:
        """Read the first keys that have a prefix, all at one revision.

        Args:
            prefix: The prefix. By default, all keys match.
            after: Return only greater keys. Pass the last key of the previous page.
            limit: The most items to return, from 1 to 1,000. A page also ends after 256 KiB.
        """
        return await query(self._target, GetPage(prefix, after, limit))

    async def items(self, prefix: str = "") -> AsyncGenerator[Item]:
        """Yield all items with a prefix in the order of their keys, reading one `page` at a time.

        Later pages include later writes. For a consistent copy, call `revision` first, and
        afterwards apply the events since that revision.

        Raises:
            Compacted: Another cluster has replaced the one from which the earlier pages came.
        """
        after, cluster = "", b""
        while True:
            page = await self.page(prefix, after=after)
            cluster = require_cluster(self._target, cluster)
            for item in page.items:
                yield item
            if not page.more:
                return
            after = page.items[-1].key

    async def revision(self) -> int:
        """Return the store's current revision. In a new durable group, it starts at 0."""
        return await query(self._target, GetRevision())

    async def put(
        self, key: str, value: bytes, *, ttl: float | None = None, lease: Lease | None = None
    ) -> int:
        """Set a key. The key's earlier TTL or lease no longer applies.

        Args:
            key: Up to 4,096 bytes in UTF-8, not empty and without NUL.
            value: Up to 1 MiB.
            ttl: Delete the key after this many seconds. Time without a leader does not count.
            lease: Delete the key when this lease ends. Pass at most one of ``ttl`` and ``lease``.

        Returns:
            The revision of the put.

        Raises:
            Rejected: The lease has ended, or already has 1,000 keys.
        """
        return await execute(self._target, Put(key, value, ttl, lease.id if lease else 0))

    async def delete(self, key: str) -> bool:
        """Delete a key, and return whether it existed."""
        return await execute(self._target, Delete(key))

    async def delete_prefix(self, prefix: str) -> int:
        """Delete all keys with a prefix, and return how many there were.

        Each batch of 1,000 keys is deleted atomically. Other writes may be applied between batches.
        """
        total = 0
        while True:
            count = await execute(self._target, DeletePrefix(prefix))
            total += count
            if count < MAX_KEYS_PER_COMMAND:
                return total

    async def compare_and_swap(
        self,
        key: str,
        expected: bytes | None,
        value: bytes | None,
        *,
        ttl: float | None = None,
        lease: Lease | None = None,
    ) -> bool:
        """Change a key only if it has the expected value, and return whether it had.

        Args:
            key: The key.
            expected: The value that the key must have. None means that it must not exist.
            value: The new value. None deletes the key.
            ttl: As for `put`.
            lease: As for `put`.
        """
        change = Delete(key) if value is None else Put(key, value, ttl, lease.id if lease else 0)
        return await self.transaction(when=[ValueIs(key, expected)], then=[change]) is not None

    async def transaction(
        self, *, when: Iterable[Condition] = (), then: Iterable[Put | Delete]
    ) -> int | None:
        """Make several changes atomically, if all conditions hold.

        A transaction may have 128 conditions and changes, with 4 MiB of keys and values.

        Args:
            when: `RevisionIs`, `ValueIs` and `LeaseIsAlive` conditions.
            then: `Put` and `Delete` changes. They take consecutive revisions, in this order.

        Returns:
            The store's revision after the changes, or None if a condition did not hold.

        Raises:
            Rejected: As for `put`. Nothing was changed.
        """
        return await execute(self._target, Transaction(tuple(when), tuple(then)))

    async def lease(self, ttl: float = 10.0) -> Lease:
        """Create a lease, which is renewed in the background until it is released.

        Args:
            ttl: Seconds without a renewal after which the group ends the lease and deletes its keys.

        Raises:
            LeaseLost: The group takes longer than the TTL to reply.
        """
        for _ in range(2):  # The first reply may be late because the group had no leader yet.
            sent_at = asyncio.get_running_loop().time()
            lease = Lease(self._target, await execute(self._target, Grant(ttl)), ttl, sent_at)
            if lease.is_held:
                return lease
            await lease.release()
        raise LeaseLost(f"the group is too slow for a TTL of {ttl:g} s; use a longer one")

    def watch(
        self,
        key: str = "",
        *,
        exact: bool = False,
        since: int | None = None,
        timeout: float = DEFAULT_TIMEOUT,
    ) -> Watch[bytes | None]:
        """Watch the puts and deletes of the keys with a prefix. A delete has the value None.

        Args:
            key: The prefix. By default, all keys match.
            exact: Match only ``key`` itself.
            since: Start after this revision. By default, start when the iteration does.
            timeout: Seconds without contact with a quorum after which the iteration raises.

        Returns:
            The iterator. See `Watch` for its guarantees and errors.
        """
        check_prefix(key)
        return Watch(
            self._target, key, exact=exact, since=since, timeout=timeout, decode=lambda value: value
        )
