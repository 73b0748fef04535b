"""The blocking forms of `mosaik.Group`, its sessions and its conditions."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any, Generic, TypeVar, overload

from mosaik.blocking.handle import Attribute, Closing, Handle, call, iterate, read, reads, waits
from mosaik.groups import group as aio
from mosaik.groups import session as aio_session
from mosaik.groups import when as aio_when
from mosaik.groups.config import ConsensusConfig, GroupConfig
from mosaik.groups.results import AppliedRange, Consistency
from mosaik.machines.calls import Command, Returning
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.position import Applied, Cursor, Index

C = TypeVar("C")
Q = TypeVar("Q")
R = TypeVar("R")
T = TypeVar("T")


class CommittedWatcher(Handle[aio_when.CommittedWatcher]):
    """Conditions on this node's applied index. `When.committed` returns it."""

    changed = waits(aio_when.CommittedWatcher.changed)
    advanced = waits(aio_when.CommittedWatcher.advanced)
    reverted = waits(aio_when.CommittedWatcher.reverted)
    reaches = waits(aio_when.CommittedWatcher.reaches)


class LogWatcher(Handle[aio_when.LogWatcher]):
    """Conditions on the end of this node's log. `When.log` returns it."""

    changed = waits(aio_when.LogWatcher.changed)
    advanced = waits(aio_when.LogWatcher.advanced)
    reverted = waits(aio_when.LogWatcher.reverted)
    reaches = waits(aio_when.LogWatcher.reaches)


class When(Handle[aio_when.When]):
    """The conditions of a group. Each method blocks until its condition holds."""

    leader_elected = waits(aio_when.When.leader_elected)
    leader_changed = waits(aio_when.When.leader_changed)
    leader_is = waits(aio_when.When.leader_is)
    is_leader = waits(aio_when.When.is_leader)
    is_follower = waits(aio_when.When.is_follower)
    online = waits(aio_when.When.online)
    offline = waits(aio_when.When.offline)
    voter = waits(aio_when.When.voter)
    quorum_lost = waits(aio_when.When.quorum_lost)
    quorum_restored = waits(aio_when.When.quorum_restored)
    machine_version = waits(aio_when.When.machine_version)

    def committed(self) -> CommittedWatcher:
        """Return conditions on the committed entries that this node has applied."""
        return CommittedWatcher(read(self, aio_when.When.committed), timeout=self._timeout)

    def log(self) -> LogWatcher:
        """Return conditions on the end of this node's log, committed or not."""
        return LogWatcher(read(self, aio_when.When.log), timeout=self._timeout)


class Session(Closing[aio_session.Session[C, Q, R]], Generic[C, Q, R]):
    """A session for exactly-once commands; see `mosaik.groups.Session`. `Group.session` opens one."""

    id = Attribute[int]()
    next_sequence = Attribute[int]()
    reserve = reads(aio_session.Session[C, Q, R].reserve)

    @overload
    def execute(
        self, command: Returning[C, T], *, sequence: int | None = ..., timeout: float | None = ...
    ) -> Applied[T]: ...
    @overload
    def execute(
        self, command: C, *, sequence: int | None = ..., timeout: float | None = ...
    ) -> Applied[R]: ...
    def execute(
        self, command: Any, *, sequence: int | None = None, timeout: float | None = None
    ) -> Applied[Any]:
        """Replicate a command exactly once, retrying until its result is known."""
        return call(self, lambda each: each.execute(command, sequence=sequence, timeout=timeout))


class Group(Closing[aio.Group[C, Q, R]], Generic[C, Q, R]):
    """A group that runs in this process. It has the methods and errors of `mosaik.Group`.

    The builder's ``join()`` returns it. The state machine runs on mosaik's thread, so read it through
    `query`. In a forked child, `close` does nothing and everything else raises `WrongContext`.
    """

    id = Attribute[Digest]()
    config = Attribute[GroupConfig]()
    settings = Attribute[ConsensusConfig]()
    leader = Attribute[PeerId | None]()
    is_leader = Attribute[bool]()
    term = Attribute[int]()
    commit_index = Attribute[Index]()
    applied = Attribute[Index]()
    committed = Attribute[Index]()
    log_position = Attribute[Cursor]()
    machine_version = Attribute[int]()

    feed = waits(aio.Group[C, Q, R].feed)
    feed_many = waits(aio.Group[C, Q, R].feed_many)
    read_events = waits(aio.Group[C, Q, R].read_events)
    inspect = waits(aio.Group[C, Q, R].inspect)
    snapshot = waits(aio.Group[C, Q, R].snapshot)
    backup = waits(aio.Group[C, Q, R].backup)
    upgrade = waits(aio.Group[C, Q, R].upgrade)
    reconfigure = waits(aio.Group[C, Q, R].reconfigure)
    transfer_leadership = waits(aio.Group[C, Q, R].transfer_leadership)
    remove = waits(aio.Group[C, Q, R].remove)
    leave = waits(aio.Group[C, Q, R].leave)

    def when(self, *, timeout: float | None = None) -> When:
        """Return the conditions that can be waited for, as in ``group.when().online()``.

        Args:
            timeout: Seconds after which each wait raises `TimeoutError`. None waits without limit.
        """
        return When(read(self, lambda group: group.when()), timeout=timeout)

    @overload
    def execute(self, command: Returning[C, T]) -> Applied[T]: ...
    @overload
    def execute(self, command: C) -> Applied[R]: ...
    def execute(self, command: Any) -> Applied[Any]:
        """Replicate a command and wait until this node has applied it."""
        return call(self, lambda group: group.execute(command))

    @overload
    def execute_many(self, commands: Sequence[Returning[C, T]]) -> AppliedRange[T]: ...
    @overload
    def execute_many(self, commands: Sequence[C]) -> AppliedRange[R]: ...
    def execute_many(self, commands: Sequence[Any]) -> AppliedRange[Any]:
        """Replicate commands in order and wait until this node has applied all of them."""
        applied: AppliedRange[Any] = call(self, lambda group: group.execute_many(commands))
        return applied

    @overload
    def execute_once(self, command: Command[T], *, timeout: float = ...) -> Applied[T]: ...
    @overload
    def execute_once(self, command: C, *, timeout: float = ...) -> Applied[R]: ...
    def execute_once(self, command: Any, *, timeout: float = 30.0) -> Applied[Any]:
        """Replicate a command exactly once, retrying it through leader changes."""
        return call(self, lambda group: group.execute_once(command, timeout=timeout))

    @overload
    def query(self, query: Returning[Q, T], consistency: Consistency = ...) -> T: ...
    @overload
    def query(self, query: Q, consistency: Consistency = ...) -> R: ...
    def query(self, query: Any, consistency: Consistency = Consistency.STRONG) -> Any:
        """Run a read-only query on this node's state machine."""
        return call(self, lambda group: group.query(query, consistency))

    def session(
        self, id: int | None = None, *, next_sequence: int | None = None
    ) -> Session[C, Q, R]:
        """Open a session for exactly-once commands, or resume one after a restart."""
        return Session(call(self, lambda group: group.session(id, next_sequence=next_sequence)))

    def stream_backup(self) -> Generator[bytes]:
        """Return the bytes of a backup as a stream of chunks."""
        return iterate(self, lambda group: group.stream_backup())
