"""A handle to a group that runs on this node."""

from __future__ import annotations

import asyncio
import os
import warnings
from collections.abc import AsyncGenerator, Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Generic, NamedTuple, Self, TypeVar

from mosaik.admin.backup import write_backup
from mosaik.errors import ClusterLost, ConfigError, GroupTerminated, NoCommands
from mosaik.groups.bonds.bond import Bonds
from mosaik.groups.config import GroupConfig
from mosaik.groups.results import AppliedRange, Consistency, Pending
from mosaik.groups.runtime.backup import stream_group
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.groups.runtime.reads import run_query
from mosaik.groups.runtime.request import VALIDATED_PER_TURN, WriteRequest
from mosaik.groups.session import Session, open_session, skip_ahead
from mosaik.groups.status import GroupReport, report_on
from mosaik.groups.when import When
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.position import Applied, Cursor, Index, IndexRange

__all__ = ["Group"]

C = TypeVar("C")
Q = TypeVar("Q")
R = TypeVar("R")


class _SessionProposer(NamedTuple):
    """The `Proposer` of a group's sessions. Its bound methods keep the handle alive."""

    encode: Callable[[Any], bytes]
    propose: Callable[[Any, bytes], Pending[Applied[Any]]]
    when: Callable[[], When]


class Group(Generic[C, Q, R]):
    """One handle of a group. Several handles may share one running group; the last one closes it.

    Handles of the same running group are equal. A handle that is garbage collected counts as closed.

    What it is asked to do begins when a method is called, not when its answer is awaited, and calls on
    one handle keep their order. Everything raises `GroupTerminated`, with the reason as its cause,
    once the group has ended.

    An outcome is one of three: the call returns (done); `Offline` (certainly not done; the commands
    come back in ``error.commands``); `OutcomeUnknown` (done or not done, nobody here can tell).
    """

    def __init__(self, running: RunningGroup) -> None:
        self._running = running
        self._driver = running.driver
        self._loop = asyncio.get_running_loop()
        self._codec = running.driver.codec
        self._pid = os.getpid()
        self._open = True
        running.handles += 1

    # -- what it is ---------------------------------------------------------------------------------

    @property
    def id(self) -> Digest:
        """The group's id: equal on every node that may bond with it."""
        return self._running.config.group_id

    @property
    def config(self) -> GroupConfig:
        """Its key, its parameters, and what its id is made of."""
        return self._running.config

    @property
    def leader(self) -> PeerId | None:
        """Who leads, as far as this node knows."""
        return self._running.state.leader.value

    @property
    def is_leader(self) -> bool:
        """Whether this node leads."""
        return self.leader == self._running.node.peer

    def bonds(self) -> Bonds:
        """This node's bonds with other members; the view follows them."""
        return self._running.bonds

    @property
    def term(self) -> int:
        """This node's current Raft term; 0 before the store is open."""
        return self._running.state.term

    @property
    def commit_index(self) -> Index:
        """The highest index that this node knows to be committed; never below `applied`."""
        return Index(self._running.state.commit_index)

    @property
    def applied(self) -> Index:
        """The index of the last entry that this node's state machine has applied."""
        return self._running.state.applied.value

    @property
    def committed(self) -> Index:
        """Another name for `applied`. The commit index is `commit_index`."""
        return self.applied

    @property
    def log_position(self) -> Cursor:
        """The last entry of this node's log, committed or not."""
        return self._running.state.log.value

    def when(self) -> When:
        """Waits for the group to become something."""
        return When(self._running.state, self._running.node.peer)

    # -- commands and queries -----------------------------------------------------------------------

    def execute(self, command: C) -> Pending[Applied[R]]:
        """Replicates a command; resolves when this node's machine has applied it.

        While no leader accepts it, as during a leadership transfer, the command is held for up to
        ``forward_timeout`` and sent again.

        Returns:
            The command's index, carrying the machine's answer as ``.result``.

        Raises:
            CodecError: the command is not one that the machine knows, or it is too long or too deep.
            Offline: certainly not done. OutcomeUnknown: done or not done.
            ClusterLost: the group forgot what it had acknowledged and refuses writes, or this node's store
                was rolled back.
        """
        return self._propose([command], many=False, feed=False)

    def execute_many(self, commands: Sequence[C]) -> Pending[AppliedRange[R]]:
        """Replicates commands in order, with no others between them (up to 512 of them, and 512 KiB).

        Returns:
            The range of their indices, carrying the machine's answers as ``.results``.

        Raises:
            NoCommands: there are none. Otherwise as `execute`.
        """
        return self._propose(commands, many=True, feed=False)

    def feed(self, command: C) -> Pending[Index]:
        """Hands a command to the leader; resolves when the leader has appended it, before it is
        committed. Raises as `execute`."""
        return self._propose([command], many=False, feed=True)

    def feed_many(self, commands: Sequence[C]) -> Pending[IndexRange]:
        """Hands commands to the leader; resolves when the leader has appended them. Raises as
        `execute_many`."""
        return self._propose(commands, many=True, feed=True)

    def _propose(self, commands: Sequence[C], *, many: bool, feed: bool) -> Pending[Any]:
        self._require_writable()
        commands = list(commands)
        if not commands:
            raise NoCommands("an empty batch of commands")
        return self._enqueue(commands, self._encode(commands), many=many, feed=feed)

    def _encode(self, commands: Sequence[C]) -> list[bytes]:
        """The commands' bytes; as many as there is time for are proven, see `WriteRequest`."""
        payloads = self._codec.encode(commands)
        self._codec.validate(commands[:VALIDATED_PER_TURN], payloads[:VALIDATED_PER_TURN])
        return payloads

    def _require_writable(self) -> None:
        self._require_open()
        view = self._driver.view
        if view is not None and view.lost:
            raise ClusterLost(
                "a majority of this group's volatile stores forgot its history, so it takes no more "
                "commands; restart the node to forget it too"
            )
        if view is not None and view.quarantined:
            raise ClusterLost(
                "this node's store was rolled back, as by a restored backup, so it takes no part in the "
                "group any more; close the group and start over with a new store (`mosaik log reset`)"
            )

    def _require_open(self) -> None:
        if self._running.has_ended:
            raise self._running.terminated()
        if self._running.closing:
            raise GroupTerminated(f"the group {self.id.short} is being closed on this node")
        if not self._open:
            raise GroupTerminated(
                f"this handle of the group {self._running.config.group_id.short} was closed; the group runs "
                "on by another one"
            )

    def _enqueue(
        self, commands: Sequence[Any], payloads: Sequence[bytes], *, many: bool, feed: bool
    ) -> Pending[Any]:
        pending: Pending[Any] = Pending(loop=self._loop)
        validate = self._codec.validate if len(commands) > VALIDATED_PER_TURN else None
        request = WriteRequest(commands, payloads, pending, many=many, feed=feed, validate=validate)
        self._driver.pipeline.submit(request)
        self._driver.wake()
        return pending

    async def session(
        self, id: int | None = None, *, next_sequence: int | None = None
    ) -> Session[C, Q, R]:
        """Opens a session, whose commands are applied once however often they have to be given.

        Args:
            id, next: of one that is open, to go on with it after a restart: what `Session.id` and
                `Session.next_sequence` said. They go together.

        Raises:
            ConfigError: there is one of the two without the other.
            ClusterLost: the group forgot what it had acknowledged and refuses writes, or this node's store
                was rolled back.
        """
        if (id is None) != (next_sequence is None):
            raise ConfigError(
                "a session goes on from its id and its next number: keep both, and give both"
            )
        proposer = _SessionProposer(self._encode_canonical, self._propose_payload, self.when)
        if id is None or next_sequence is None:
            return await open_session(proposer)
        return Session(proposer, id, next_sequence=skip_ahead(next_sequence))

    def _propose_payload(self, command: Any, payload: bytes) -> Pending[Applied[Any]]:
        """Replicates a payload as it is, for a `Session`; outcomes as `execute` tells them."""
        self._require_writable()
        return self._enqueue([command], [payload], many=False, feed=False)

    def _encode_canonical(self, command: C) -> bytes:
        """A command's bytes, proven to be one that the machine can read, for a `Session`: whoever gives it
        again after a restart has to come to the same.

        Raises:
            CodecError: it is not one, or it is too long or too deep.
        """
        _ = self._encode([command])
        return self._codec.encode_canonical(command)

    def query(self, query: Q, consistency: Consistency = Consistency.STRONG) -> Pending[R]:
        """Asks the state machine.

        Args:
            query: the question.
            consistency: what the answer may miss, see `Consistency`.

        Raises:
            QueryOffline: a strong answer could not be had in time.
            ConfigError: there is no such consistency.
        """
        try:
            wanted = Consistency(consistency)
        except ValueError as error:
            raise ConfigError(
                f"there is no consistency {consistency!r}; say Consistency.STRONG or Consistency.WEAK"
            ) from error
        self._require_open()
        pending: Pending[R] = Pending(loop=self._loop)
        if wanted is Consistency.STRONG:
            self._driver.reads.submit(query, pending)
            self._driver.wake()
        else:
            run_query(self._running.machine.query, query, pending)
        return pending

    # -- for whoever looks after it -----------------------------------------------------------------

    async def inspect(self) -> GroupReport:
        """Where the group stands on this node: who leads, who counts, the log and its store.

        Raises:
            StorageUnavailable: its store is not open.
        """
        return await report_on(self._running)

    def stream_backup(self) -> AsyncGenerator[bytes, None]:
        """A backup of what is committed, a piece at a time; see `backup`."""
        return stream_group(self._running)

    async def backup(self, path: str | os.PathLike[str]) -> int:
        """Writes all that is committed into a new file, while the group goes on.

        `mosaik log restore` makes a store of it. Whoever can read the file can read every command.

        Returns:
            The file's size in bytes.

        Raises:
            StorageUnavailable: there is such a file, it cannot be written, or the store is not open.
            StorageFull: there is no room for it. CorruptEntry: an entry is damaged.
        """
        return await write_backup(Path(path), self.stream_backup())

    # -- membership ---------------------------------------------------------------------------------

    async def transfer_leadership(self, peer: PeerId | None = None) -> None:
        """Hands leadership to ``peer``, or to the voter that has most of the log.

        Raises:
            GroupError: this node does not lead, or the other did not take over.
        """
        self._require_open()
        await self._running.transfer(peer)

    async def remove(self, peer: PeerId) -> None:
        """Removes a peer's replica from the group, as one that will not come back.

        Stop the peer first: one that still runs here and has the key asks to be taken in again.

        Raises:
            GroupError: it is no member, or it is this node's own.
            OutcomeUnknown: no leader answered; it may still happen.
        """
        self._require_open()
        await self._running.remove(peer)

    async def leave(self, *, end_cluster: bool = False) -> None:
        """Leaves the group for good: this node's replica is removed and its log forgotten.

        Args:
            end_cluster: leave even as the only voter, and with it end the history and all it holds.

        Raises:
            LastVoter: this is the only voter; the group goes on here. OutcomeUnknown: no leader answered; the
                group goes on here, and ends if the replica is removed after all. (If its store failed,
                the wish is forgotten, and it joins again.)
            StorageUnavailable: the replica was removed, and its store failed before the log was forgotten.
        """
        self._require_open()
        await self._running.leave(end_cluster=end_cluster)
        self._open = False
        self._running.handles -= 1

    # -- the end ------------------------------------------------------------------------------------

    async def close(self) -> None:
        """Closes this handle. With the last one the group pauses on this node.

        Commands and queries that are still open get up to ``forward_timeout`` to finish.
        A pause changes nothing for the others but that this replica is silent: it hands leadership
        over first and keeps its vote, unless the leader replaces it with a learner or removes it from an even
        number of voters. A replica on memory storage leaves instead, unless it is the last voter.
        A voter without which a learner could not be promoted first waits up to 12 heartbeats for that.
        Closing once more only waits until the first has come to its end.
        """
        if self._pid != os.getpid():
            return  # a forked child's copy; the replica is the parent's
        if not self._open:
            if self._running.handles == 0:
                await self._running.wait_ended()
            return
        self._open = False
        self._running.handles -= 1
        if self._running.handles == 0:
            await self._running.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Group):
            return NotImplemented
        return self._running is other._running

    def __hash__(self) -> int:
        return hash(self._running)

    def __del__(self) -> None:
        if getattr(self, "_open", False) and self._pid == os.getpid():
            has_ended = self._running.has_ended
            self._running.handle_dropped()  # first: a warning filter may raise
            if not has_ended:
                warnings.warn(
                    f"{self!r} was never closed", ResourceWarning, stacklevel=2, source=self
                )

    def __repr__(self) -> str:
        state = "ended" if self._running.has_ended or not self._open else "running"
        return f"<Group {self.id.short} {state}>"
