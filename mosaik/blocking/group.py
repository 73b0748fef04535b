"""The blocking forms of `mosaik.Group`, and of the objects that its `when`, `tasks` and `timers` return."""

from typing import Any, TypeVar, overload

from mosaik._util.validation import Seconds
from mosaik.blocking.handle import Attribute, Executing, Handle, call, read, waits
from mosaik.blocking.limits import Failure, query_failure, write_failure
from mosaik.groups import group as aio
from mosaik.groups import when as aio_when
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.position import Cursor, Index
from mosaik.protocol.calls.results import Consistency, QueryResultAt
from mosaik.protocol.identity.config import ConsensusConfig, GroupConfig
from mosaik.protocol.operators import tasks as aio_tasks
from mosaik.protocol.operators import timers as aio_timers
from mosaik.replica.requests.owner import EXECUTE_TIMEOUTS
from mosaik.state_machine.protocol.calls import Returning

A_co = TypeVar("A_co", covariant=True)


class CommittedWatcher(Handle[aio_when.CommittedWatcher]):
    """Waits for changes of the last log index that this node has applied. `When.committed` returns it."""

    changed = waits(aio_when.CommittedWatcher.changed)
    advanced = waits(aio_when.CommittedWatcher.advanced)
    reverted = waits(aio_when.CommittedWatcher.reverted)
    reaches = waits(aio_when.CommittedWatcher.reaches)


class LogWatcher(Handle[aio_when.LogWatcher]):
    """Waits for changes of the last position in this node's log. `When.log` returns it."""

    changed = waits(aio_when.LogWatcher.changed)
    advanced = waits(aio_when.LogWatcher.advanced)
    reverted = waits(aio_when.LogWatcher.reverted)
    reaches = waits(aio_when.LogWatcher.reaches)


class When(Handle[aio_when.When]):
    """Waits for a state of a group, such as `online`. Each method blocks until the state is reached."""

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
        """Return an object that waits for this node to apply committed entries, as in ``reaches(index)``."""
        return CommittedWatcher(read(self, aio_when.When.committed), timeout=self._timeout)

    def log(self) -> LogWatcher:
        """Return an object that waits for changes at the end of this node's log, committed or not."""
        return LogWatcher(read(self, aio_when.When.log), timeout=self._timeout)


class _GroupPart(Handle[A_co]):
    """The base class of the blocking `Tasks` and `Timers`, whose requests use their group's timeouts."""

    def __init__(self, wrapped: A_co, group: Group[Any, Any, Any]) -> None:
        super().__init__(wrapped)
        self._group = group

    def _request_timeout(self, failure: Failure) -> float | None:
        return self._group._request_timeout(failure)  # pyright: ignore[reportPrivateUsage]


class Tasks(_GroupPart[aio_tasks.Tasks]):
    """The tasks of a `Machine`, with the methods of `mosaik.groups.Tasks`. `Group.tasks` returns it."""

    list = waits(aio_tasks.Tasks.list, query_failure)
    cancel = waits(aio_tasks.Tasks.cancel, write_failure, is_open_ended=True)
    retry = waits(aio_tasks.Tasks.retry, write_failure, is_open_ended=True)
    pause = waits(aio_tasks.Tasks.pause, write_failure)
    resume = waits(aio_tasks.Tasks.resume, write_failure)
    release = waits(aio_tasks.Tasks.release, write_failure)


class Timers(_GroupPart[aio_timers.Timers]):
    """The timers of a `Machine`, with the methods of `mosaik.groups.Timers`. `Group.timers` returns it."""

    list = waits(aio_timers.Timers.list, query_failure)
    cancel = waits(aio_timers.Timers.cancel, write_failure)
    retry = waits(aio_timers.Timers.retry, write_failure)


class Group[C, Q, R](Executing[aio.Group[C, Q, R], C, R]):
    """A group that runs in this process. It has the methods and errors of `mosaik.Group`.

    The builder's ``join()`` returns it. The state machine runs on mosaik's thread, so read it through
    `query`. In a forked child, `close` does nothing and everything else raises `ConfigError`.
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
    node_name = Attribute[str]()

    feed = waits(aio.Group[C, Q, R].feed, write_failure)
    feed_many = waits(aio.Group[C, Q, R].feed_many, write_failure)
    read_events = waits(aio.Group[C, Q, R].read_events, query_failure, is_open_ended=True)
    inspect = waits(aio.Group[C, Q, R].inspect)
    purge = waits(aio.Group[C, Q, R].purge)
    snapshot = waits(aio.Group[C, Q, R].snapshot)
    backup = waits(aio.Group[C, Q, R].backup)
    upgrade = waits(aio.Group[C, Q, R].upgrade, write_failure, is_open_ended=True)
    replace_key = waits(aio.Group[C, Q, R].replace_key, write_failure)
    finish_key_rotation = waits(aio.Group[C, Q, R].finish_key_rotation, write_failure)
    reconfigure = waits(aio.Group[C, Q, R].reconfigure, write_failure)
    transfer_leadership = waits(aio.Group[C, Q, R].transfer_leadership, write_failure)
    remove = waits(aio.Group[C, Q, R].remove, write_failure)
    leave = waits(aio.Group[C, Q, R].leave, write_failure, is_open_ended=True)

    def _request_timeout(self, failure: Failure) -> float | None:
        settings = self._unwrap().settings
        timeouts: dict[Failure, float] = {
            query_failure: settings.query_timeout,
            write_failure: EXECUTE_TIMEOUTS * settings.forward_timeout,
        }
        return timeouts.get(failure)

    @property
    def tasks(self) -> Tasks:
        """The tasks of a `Machine`, as in ``group.tasks.list(state="failed")``."""
        return Tasks(self._unwrap().tasks, self)

    @property
    def timers(self) -> Timers:
        """The scheduled commands (timers) of a `Machine`, as in ``group.timers.cancel(key)``.

        They include backfills, which call a method for each row of an attribute.
        """
        return Timers(self._unwrap().timers, self)

    def when(self, *, timeout: float | None = None) -> When:
        """Return an object whose methods block until a condition holds, as in ``when().online()``.

        Each wait raises `TimeoutError` after ``timeout`` seconds, unless ``timeout`` is None.
        """
        return When(read(self, lambda group: group.when()), timeout=timeout)

    @overload
    def query[T](
        self,
        query: Returning[Q, T],
        consistency: Consistency = ...,
        *,
        timeout: Seconds | None = ...,
    ) -> T: ...
    @overload
    def query(
        self, query: Q, consistency: Consistency = ..., *, timeout: Seconds | None = ...
    ) -> R: ...
    def query(
        self,
        query: Any,
        consistency: Consistency = Consistency.STRONG,
        *,
        timeout: Seconds | None = None,
    ) -> Any:
        """Run a read-only query on this node's state machine; see `mosaik.Group.query`."""
        limit = self._limit(query_failure, timeout, query=query)
        return call(
            self, lambda group: group.query(query, consistency, timeout=timeout), limit=limit
        )

    @overload
    def query_at[T](
        self,
        query: Returning[Q, T],
        consistency: Consistency = ...,
        *,
        timeout: Seconds | None = ...,
    ) -> QueryResultAt[T]: ...
    @overload
    def query_at(
        self, query: Q, consistency: Consistency = ..., *, timeout: Seconds | None = ...
    ) -> QueryResultAt[R]: ...
    def query_at(
        self,
        query: Any,
        consistency: Consistency = Consistency.STRONG,
        *,
        timeout: Seconds | None = None,
    ) -> QueryResultAt[Any]:
        """Run a query, and also return the log index of the state; see `mosaik.Group.query_at`."""
        limit = self._limit(query_failure, timeout, query=query)
        return call(
            self, lambda group: group.query_at(query, consistency, timeout=timeout), limit=limit
        )
