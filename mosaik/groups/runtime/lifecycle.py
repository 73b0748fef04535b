"""One group running on this node: from the opening of its store to its end.

Theory of operation
-------------------
One task owns the life of a group: open the store, rebuild consensus from it, serve until the store
fails or somebody stops, and either open again or end. Nothing else opens or closes anything.

An entry that was acknowledged and turns out to be damaged is asked of peers, and put back where it stood,
before the replica goes on. If nobody has it the log is opened without it and all that follows it, and the
replica neither leads nor counts until a leader has supplied that. Where nobody else votes the group ends.

A failed write poisons the opening of the store. What the disk holds is unknown then, so the replica
stops leading, voting and acknowledging at once, and a new one is built from what the store shows after
it was opened again; never from memory. The state machine goes on only if the store still holds the very
entry that was applied last, by its chained checksum; otherwise it is reset and replayed. Bonds stay.
After `MAX_FAILURES` in a row, or at once when opening again cannot help, the group ends. A store that cannot
be reached, such as a database server that restarts, or that has no room to be opened, is no failure: it is
tried for as long as it takes.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import random
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from mosaik.consensus import LAST_VOTER, Consensus, Done, Leave, Refused, TransferLeadership
from mosaik.errors import (
    ApplyError,
    ConfigError,
    CorruptEntry,
    GroupError,
    GroupTerminated,
    InvalidBatch,
    LastVoter,
    MosaikError,
    OutcomeUnknown,
    QueryOffline,
    StorageError,
    StorageFormatTooNew,
    StorageFull,
    StorageLocked,
    StorageLost,
    StorageMismatch,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.groups._host import HostNode
from mosaik.groups.bonds.bond import BondTable
from mosaik.groups.bonds.dialer import DialLimits
from mosaik.groups.bonds.mesh import Mesh
from mosaik.groups.config import GroupConfig
from mosaik.groups.results import Pending
from mosaik.groups.runtime.bootstrap_guard import BootstrapGuard
from mosaik.groups.runtime.driver import Driver
from mosaik.groups.runtime.log.open import OpenedLog, open_corrupt_log, open_log
from mosaik.groups.runtime.log.repair import repair
from mosaik.groups.runtime.log.storage_choice import StorageChoice
from mosaik.groups.runtime.state import GroupState
from mosaik.machines.machine import StateMachine
from mosaik.primitives.membership import Role

__all__ = ["ENDED", "MAX_FAILURES", "RunningGroup"]

log = logging.getLogger("mosaik.groups")

#: The log message of a group that ends with an error. Its handles raise that error too.
ENDED: Final = "%s: ended: %s"

#: A store that has failed so often in a row ends the group.
MAX_FAILURES: Final = 3
#: A store that has served for so many seconds has its earlier failures forgiven.
_FAILURE_RESET_AFTER: Final = 60.0
#: Seconds before a failed store is opened again; doubles with each attempt, up to the longest.
_MIN_BACKOFF: Final = 0.1
_MAX_BACKOFF: Final = 10.0
_MAX_DOUBLINGS: Final = 8
#: Seconds between two looks at whether a store on a server is still this node's.
_OWNERSHIP_CHECK_INTERVAL: Final = 1.0
#: Heartbeats for which a closing voter waits for a promotion. A replacement takes about five.
_PROMOTION_HEARTBEATS: Final = 12
#: Opening again would find the same.
_PERMANENT_ERRORS: Final = (StorageMismatch, StorageFormatTooNew, InvalidBatch)
#: Nothing is wrong with what the store holds: a server is away, or its connection was lost; another process
#: still has the files; there is no room to open it.
_TRANSIENT_ERRORS: Final = (StorageUnavailable, StorageLost, StorageLocked, StorageFull)


class RunningGroup:
    """A group on this node, shared by all handles of it.

    Args:
        node: where it runs.
        config: which group.
        machine: what it replicates.
        storage: where its log is kept.
        lanes: for the links that all groups of the node make.
        after: an earlier run of the same group that has to end before the store is opened.
        on_ended: is called when this run is over.
        poisoned: is called when the store was poisoned, which concerns all groups in it.
    """

    def __init__(
        self,
        node: HostNode,
        config: GroupConfig,
        machine: StateMachine[Any, Any, Any],
        storage: StorageChoice,
        dial_limits: DialLimits,
        after: asyncio.Task[None] | None,
        on_ended: Callable[[RunningGroup], None],
        on_poisoned: Callable[[RunningGroup, StoragePoisoned], None],
    ) -> None:
        self.node = node
        self.config = config
        self.machine = machine
        self.storage = storage
        self.handles = 0
        #: One item for each handle that was garbage collected and is still counted. Any thread appends.
        self._dropped: deque[None] = deque()
        #: Closes the group after its last handle was dropped. The event loop holds tasks only weakly.
        self._closer: asyncio.Task[None] | None = None
        self.state = GroupState()
        self._loop = asyncio.get_running_loop()
        self._on_ended = on_ended
        self._on_poisoned = on_poisoned
        self._cause: BaseException | None = None
        self.has_ended = False
        """The group has ended, or is about to."""
        self.closing = False
        """Its last handle is being closed; whoever joins now starts the next run."""
        self._delete_log = self._log_deleted = False
        self._volatile = True
        self._served = self._announced = False
        #: What was found damaged, and nobody could give back; and the entries that somebody did.
        self._corruption: CorruptEntry | None = None
        self._repaired: set[int] = set()
        self.opened: OpenedLog | None = None
        """The log, while it is open."""
        self._stop = asyncio.Event()
        #: Ends a serving: with the store's error, with None to stop, or raising what ends the group.
        self._interrupt: asyncio.Future[StorageError | None] = self._loop.create_future()
        self.bonds = BondTable()
        self.driver = Driver(
            node.peer,
            config,
            machine,
            self.bonds,
            self.state,
            on_storage_error=self._on_storage_error,
            on_fatal=self._on_fatal,
            on_left=self._on_left,
        )
        self.mesh = Mesh(node, config, self.bonds, self.driver, dial_limits)
        self._guard = self.driver.guard = BootstrapGuard(node, config, self.mesh)
        name = f"mosaik group {config.group_id.short}"
        self.task = self._loop.create_task(self._run(after), name=name)

    # -- opening, serving, opening again ------------------------------------------------------------

    async def _run(self, after: asyncio.Task[None] | None) -> None:
        if after is not None:
            await asyncio.wait([after])
        try:
            # Nobody knows what the machine holds: the same one may have run before, or was filled by hand.
            self.driver.reset_machine()
            self._announce()
            await self._serve()
        except MosaikError as error:
            # Where in the application's own code it began is for who reads the log.
            began = error.__cause__ if isinstance(error, ApplyError) else None
            log.error(ENDED, self.config, error, exc_info=began)  # noqa: TRY400 - the caller gets it
            self._cause = error
        except Exception as error:  # whoever has a handle is told; nobody awaits this task
            log.exception("%s: ended by a bug in mosaik; please report it", self.config)
            self._cause = error
        finally:
            await self._shut_down()

    async def _serve(self) -> None:
        failures = attempts = 0
        while not self._stop.is_set():
            began = self._loop.time()
            try:
                await self._serve_once()
            except StorageError as error:
                if self.has_ended and self._cause is not None:
                    # The group ended before its store failed, too; its cause has one of its own.
                    raise self._cause from self._cause.__cause__
                corruption = error if isinstance(error, CorruptEntry) else None
                permanent = isinstance(error, _PERMANENT_ERRORS) or error is self._corruption
                if self._delete_log or permanent or not (self._served or corruption):
                    raise
                if corruption is not None and await self._try_repair(corruption.index):
                    self._corruption = None
                    continue
                self._corruption = corruption
                if self._loop.time() - began > _FAILURE_RESET_AFTER:
                    failures = attempts = 0
                attempts += 1
                count = "out of reach"
                if not isinstance(error, _TRANSIENT_ERRORS):
                    failures += 1
                    count = f"{failures} of {MAX_FAILURES}"
                if failures >= MAX_FAILURES:
                    raise
                pause = min(_MIN_BACKOFF * 2 ** min(attempts, _MAX_DOUBLINGS), _MAX_BACKOFF)
                await self._back_off(pause, error, count)

    async def _back_off(self, seconds: float, error: StorageError, count: str) -> None:
        what = "%s: the store failed (%s): %s; opening it again in %.1f s"
        log.error(what, self.config, count, error, seconds)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._stop.wait(), seconds)

    async def _try_repair(self, index: int) -> bool:
        """Whether somebody gave a damaged entry back; that of one index is asked for once."""
        if not index or index in self._repaired:
            return False  # it is no entry; or the disk does not keep what is written to it
        open_store = partial(open_corrupt_log, self.storage, self.config, self.node)
        fetcher = self.driver.repair_fetcher
        if not await repair(str(self.config), index, open_store, fetcher, self._stop):
            return False
        self._repaired.add(index)
        return True

    def _announce(self) -> None:
        """Announces the group and begins to bond. This comes before the store is opened, which can take
        long: a new peer must not conclude meanwhile that the group does not exist."""
        self._announced = True
        self.node.add_group(self.config.group_id)
        self.mesh.start()

    async def _serve_once(self) -> None:
        """Returns when the group is to stop.

        Raises:
            StorageError: the store failed. MosaikError: the group cannot go on.
        """
        config = self.config
        opened = await open_log(
            self.storage,
            config,
            self.node,
            self.machine,
            self.driver.applier.applied,
            self._corruption,
        )
        try:
            if opened.checksum_at_applied != self.driver.applier.checksum:
                self.driver.reset_machine()
            self._volatile = opened.volatile
            parameters = config.consensus.parameters(config.group_id, volatile=opened.volatile)
            rng = random.Random(os.urandom(32))  # noqa: S311 - spreads timers, protects nothing
            core = Consensus(parameters, opened.recovered, rng, self._loop.time())
            if opened.volatile:
                _require_not_durable_member(core)
            if self._stop.is_set():
                return
            self._interrupt = self._loop.create_future()
            self.opened = opened
            self.driver.attach(core, opened)
            self.driver.repair_fetcher.reader = opened.read_for_repair
            if not self._served:
                self._served = True
                if not core.view.cluster_id:
                    self._guard.begin(volatile=opened.volatile)
            error = await self._wait_for_interrupt(opened)
            if error is not None:
                raise error
            if self._delete_log:
                # Or it would go on writing to a log that is gone.
                self.driver.stop(self.terminated)
                await opened.retire()
                self._log_deleted = True
        finally:
            self.opened = None
            if self.has_ended:
                self.driver.stop(self.terminated)
            else:
                self.driver.detach()
            await opened.close()

    @property
    def store(self) -> object | None:
        """The opened store, which other groups may share; None while it is not open."""
        return self.opened.store if self.opened is not None else None

    async def _wait_for_interrupt(self, opened: OpenedLog) -> StorageError | None:
        if not opened.is_remote:
            return await self._interrupt
        watcher = self._loop.create_task(self._watch_ownership(opened))
        try:
            return await self._interrupt
        finally:
            watcher.cancel()
            await asyncio.gather(watcher, return_exceptions=True)

    async def _watch_ownership(self, opened: OpenedLog) -> None:
        """Asks a server now and then whether it still keeps the store for this node: an idle one, which
        writes nothing, would go on answering strong queries beside another process that has it."""
        try:
            while True:
                await asyncio.sleep(
                    _OWNERSHIP_CHECK_INTERVAL
                )  # a server tells nobody that a session ended
                await opened.check()
        except StorageError as error:
            self._on_storage_error(error)

    def _on_storage_error(self, error: StorageError) -> None:
        if self.release_store(error) and isinstance(error, StoragePoisoned):
            self._on_poisoned(self, error)

    def release_store(self, error: StorageError) -> bool:
        """The store failed, for this group or another one in it; whether that is news."""
        self.driver.detach()
        if self._interrupt.done():
            return False
        self._interrupt.set_result(error)
        return True

    def _on_fatal(self, error: MosaikError) -> None:
        # At once, and not when the store has closed: callers would be told meanwhile to try again.
        self._cause = error
        self.has_ended = True
        self._stop.set()
        self.driver.stop(self.terminated)
        if not self._interrupt.done():
            self._interrupt.set_exception(error)

    def _on_left(self) -> None:
        """This replica belongs to the group no more, as it asked; whoever asked may have given up since."""
        if not self.closing:  # a store in memory is left whenever it closes
            self._delete_log = True
            self._request_stop()

    def _request_stop(self) -> None:
        self.has_ended = True
        self._stop.set()
        if not self._interrupt.done():
            self._interrupt.set_result(None)

    async def _shut_down(self) -> None:
        self.has_ended = True
        self.driver.stop(self.terminated)
        if self._announced:
            self.node.remove_group(self.config.group_id)
        await self.mesh.stop("the group was closed", self.terminated)
        self.state.end(self.terminated)
        self._on_ended(self)

    # -- what handles ask for -----------------------------------------------------------------------

    def terminated(self) -> GroupTerminated:
        """The error that tells of the end, with its cause."""
        detail = ": it was left, as leave() asked" if self._delete_log else ""
        if self._cause is not None:
            detail = f": {self._cause}"
        error = GroupTerminated(
            f"the group {self.config.group_id.short} has ended on this node{detail}"
        )
        error.__cause__ = self._cause
        return error

    def store_unavailable(self) -> StorageUnavailable:
        """Return the error for an operation that needs the store while it is not open."""
        group = self.config.group_id.short
        if self.has_ended:
            return StorageUnavailable(f"the group {group} has ended on this node")
        return StorageUnavailable(f"the store of group {group} is being opened; try again shortly")

    @property
    def leader_timeout(self) -> float:
        """Seconds in which a group that lives has elected a leader and heard from him."""
        consensus = self.config.consensus
        return consensus.forward_timeout + 4 * consensus.election_timeout

    async def close(self) -> None:
        """Pauses this replica: finishes open calls, hands leadership over, says goodbye, closes the store."""
        if not self.closing:  # a second transfer would cut the first one short
            self.closing = True
            await self._close_gracefully()
        await self.wait_ended()

    async def _close_gracefully(self) -> None:
        if self.has_ended:
            return
        try:
            await self._await_promotion()
            await self._drain_requests()
            await self._release_role()
        finally:
            self._request_stop()

    async def _await_promotion(self) -> None:
        """Waits a limited time while stopping would cost the quorum that a learner's promotion needs.

        In a rolling replacement the next voter may be stopped as soon as the last successor is online, which
        is a few heartbeats before it votes. The group would then never elect a leader again.
        """
        interval = self.config.consensus.heartbeat_interval
        deadline = self._loop.time() + _PROMOTION_HEARTBEATS * interval
        while not self.has_ended and self._promotion_needs_this_voter():
            if self._loop.time() >= deadline:
                log.warning("%s: closes although the other voters have no quorum", self.config)
                return
            await asyncio.sleep(interval / 4)  # no one event covers both the log and the bonds

    def _promotion_needs_this_voter(self) -> bool:
        view = self.driver.view
        if view is None:
            return False
        configuration = view.configuration
        voters = [voter.peer for voter in configuration.voters]
        others = sum(map(self.bonds.contains_peer, voters))
        # With this voter there is a quorum, and without it there is none.
        if self.node.peer not in voters or not others or others != len(voters) // 2:
            return False
        if configuration.settings is not None and configuration.settings.max_voters < 3:
            return False  # no promotion lets the others go on without it
        return any(
            member.role is Role.LEARNER
            and not (member.observer or (member.volatile and configuration.durable))
            and self.bonds.contains_peer(member.replica.peer)
            for member in configuration.members
        )

    async def _drain_requests(self) -> None:
        """Gives the commands and queries that are open now up to ``forward_timeout`` to finish."""
        view, waiting = self.driver.view, self.driver.pending_results()
        if view is None or (self.bonds.is_empty and len(view.configuration.voters) != 1):
            return  # they cannot finish
        finished = asyncio.Event()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self.config.consensus.forward_timeout):
                # Awaiting the calls themselves would cancel them at the timeout.
                for pending in reversed(waiting):
                    if not pending.done():
                        finished.clear()
                        pending.add_done_callback(lambda _: finished.set())
                        await finished.wait()

    async def wait_ended(self) -> None:
        """Waits until it has let go of everything."""
        if not self.task.done():
            await asyncio.wait([self.task])

    async def _release_role(self) -> None:
        view = self.driver.view
        if view is None or not view.bootstrapped:
            return
        others = len(view.configuration.voters) > 1
        if self._volatile:
            # What a store in memory knew is gone with it, so its vote is given back.
            # An only voter decides alone, at once or when the disk that is to take over has started again.
            await self._try_change(Leave, alone=view.is_leader and not others)
        elif view.is_leader and others:
            await self._try_change(TransferLeadership, alone=False)

    async def _try_change(
        self, request: Callable[[int], Leave | TransferLeadership], *, alone: bool
    ) -> None:
        """Asks for something that closing goes on without: in time, or when nobody is left to grant it.

        Args:
            alone: nobody else has to.
        """
        change = self._loop.create_task(self.driver.request_change(request))
        waiting: list[asyncio.Task[Any]] = [change]
        if not alone:
            waiting.append(self._loop.create_task(self._until_alone()))
        try:
            await asyncio.wait(
                waiting,
                timeout=2 * self.config.consensus.election_timeout,
                return_when=asyncio.FIRST_COMPLETED,
            )
            if not change.done():
                log.info("%s: closes without an answer from the others", self.config)
        finally:
            for task in waiting:
                task.cancel()
            await asyncio.wait(waiting)
            _discard_result(change)

    async def _until_alone(self) -> None:
        while not self.bonds.is_empty:
            await self.bonds.changed()

    def handle_dropped(self) -> None:
        """A handle was garbage collected without being closed. Safe in any thread, at any point."""
        self._dropped.append(None)
        with contextlib.suppress(
            RuntimeError
        ):  # the event loop is closed, and nothing runs any more
            self._loop.call_soon_threadsafe(self.release_dropped)

    def release_dropped(self) -> None:
        """Counts the dropped handles off. After the last one the group closes in the background."""
        while self._dropped:
            self._dropped.pop()
            self.handles -= 1
        if self.handles == 0 and not (self.has_ended or self.closing):
            self.closing = True
            self._closer = self._loop.create_task(
                self._close_gracefully(), name="mosaik dropped group"
            )

    async def leave(self, *, end_cluster: bool) -> None:
        """Removes this replica from the group for good and forgets its log."""
        await self._drain_requests()
        await self._request_change(lambda token: Leave(token, None, end_cluster), "leave")
        self._delete_log = True
        self._request_stop()
        await self.wait_ended()
        if not self._log_deleted:
            raise StorageUnavailable(
                f"this replica was removed from the group, but its log could not be forgotten; do so with "
                f"`mosaik log reset {self.storage}`"
            ) from self._cause

    async def remove(self, peer: bytes) -> None:
        """Removes another peer's replica for good."""
        if peer == self.node.peer:
            raise GroupError("remove() takes another peer; this node leaves the group by leave()")
        # By an old configuration it would ask for a replica that the peer has not had for long.
        await self._request_change(lambda token: Leave(token, peer), "remove", after=self.caught_up)

    async def transfer(self, peer: bytes | None) -> None:
        """Hands leadership over."""
        await self._request_change(
            lambda token: TransferLeadership(token, peer), "transfer_leadership"
        )

    async def caught_up(self) -> None:
        """Waits until this replica has applied all that was committed before this was called."""
        while not self.has_ended:
            barrier: Pending[None] = Pending(loop=self._loop)
            self.driver.reads.catch_up(barrier)
            self.driver.wake()
            try:
                return await barrier
            except QueryOffline:
                # Nobody says when a leader would answer: the one that this node believes in may be dead.
                await asyncio.sleep(self.config.consensus.heartbeat_interval)
        raise self.terminated()

    async def _request_change(
        self,
        request: Callable[[int], Leave | TransferLeadership],
        what: str,
        *,
        after: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        if self.has_ended:
            raise self.terminated()

        async def request_after(other: Callable[[], Awaitable[None]]) -> Done | Refused:
            await other()
            return await self.driver.request_change(request)

        # What need not wait is asked in this very turn: what comes after it finds it asked.
        reply = self.driver.request_change(request) if after is None else request_after(after)
        try:
            answer = await asyncio.wait_for(reply, self.leader_timeout)
        except TimeoutError:
            raise OutcomeUnknown(
                f"{what}: no answer within {self.leader_timeout:g} s; it may still happen"
            ) from None
        if isinstance(answer, Refused):
            if answer.reason == LAST_VOTER:
                raise LastVoter(
                    "the only voter cannot leave: that would end the history and all it holds; "
                    "leave(end_cluster=True) does so"
                )
            raise GroupError(f"{what}: {answer.reason}")


def _require_not_durable_member(core: Consensus) -> None:
    """Raise `ConfigError` if the group counts on this replica as durable; its store is volatile now."""
    member = core.view.configuration.find(core.replica)
    if member is not None and not member.volatile:
        raise ConfigError(
            "this node joined as a durable replica, but its store no longer survives the process; restore "
            "the store's durability settings, or give the log up with `mosaik log reset`"
        )


def _discard_result(answer: asyncio.Future[Any]) -> None:
    """Whoever asked has given up waiting."""
    if not answer.cancelled():
        answer.exception()
