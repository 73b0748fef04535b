"""`Election`, which chooses one leader among an application's processes."""

from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Final

from mosaik.coordination.lock import Lock, LockLease
from mosaik.coordination.target import Target, cluster_of
from mosaik.coordination.watching import DEFAULT_TIMEOUT, Watch
from mosaik.errors import Compacted
from mosaik.machines.key_value import Holder
from mosaik.machines.key_value.leases import lock_prefix


class Election:
    """An election in a `KeyValue` group: a `Lock` whose holder publishes a value.

    Its leader is one of the application's processes, and is unrelated to the Raft leader.

    Args:
        target: A `Client` or a `Group`.
        name: The election's name.
        ttl: Seconds after which a leader that has stopped renewing is replaced; see `Lock`.
    """

    def __init__(self, target: Target, name: str, *, ttl: float = 10.0) -> None:
        self.name: Final = name
        self._target: Final = target
        self._ttl: Final = ttl
        self._lock: Final = Lock(target, name, ttl=ttl)
        self._lease: LockLease | None = None

    async def campaign(self, value: bytes, *, timeout: float | None = None) -> LockLease:
        """Wait until this process is the leader. Candidates win in the order in which they asked.

        Args:
            value: What observers see while this process leads, such as its address.
            timeout: Seconds to wait. None waits without limit, and 0 does not queue.

        Returns:
            The lease. This process leads for as long as it is held. Use it in ``async with``, or
            call `resign`.

        Raises:
            LockUnavailable: The timeout expired. The other errors are those of `Lock.acquire`.
        """
        lock = Lock(self._target, self.name, ttl=self._ttl, timeout=timeout, value=value)
        lease = self._lease = await lock.acquire()
        return lease

    async def resign(self) -> None:
        """Give up the leadership that the last `campaign` won, so that the next candidate becomes leader."""
        if self._lease is not None:
            await self._lease.release()

    async def leader(self) -> Holder | None:
        """Return the leader as of a linearizable read, or None if there is none."""
        return (await self._lock.state()).holder

    async def observe(self, *, timeout: float = DEFAULT_TIMEOUT) -> AsyncGenerator[Holder | None]:
        """Yield the leader as of the first step, and then each change. None means that there is no leader.

        The iterator skips to the current leader if it falls so far behind that the group no longer keeps the
        missed changes, or if the group starts again as a new cluster, as after a restore.

        Raises:
            QueryOffline: No quorum could be reached for ``timeout`` seconds.
        """
        state = await self._lock.state()
        leader, cluster = state.holder, cluster_of(self._target).value
        yield leader
        while True:
            events = Watch[bytes | None](
                self._target,
                lock_prefix(self.name),
                exact=False,
                since=state.revision,
                timeout=timeout,
                cluster=cluster,
            )
            with suppress(Compacted):
                async for event in events:
                    leader = None if event.value is None else Holder(event.value, event.revision)
                    yield leader
            state = await self._lock.state()
            cluster = cluster_of(self._target).value
            if state.holder != leader:
                leader = state.holder
                yield leader
