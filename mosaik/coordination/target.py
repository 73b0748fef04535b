"""The calls that `KV`, `Lock`, `Election` and `Watch` make on their target, a `Client` or a `Group`."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol, TypeGuard, cast

from mosaik.encoding.digest import short
from mosaik.errors import CodecError, Compacted, ConfigError, FrameTooLarge, QueryOffline
from mosaik.primitives.position import Applied
from mosaik.state_machine.protocol.calls import Command, Query
from mosaik.state_machine.protocol.events import EventPage, EventRequest, Follower
from mosaik.state_machine.protocol.returned import ReturnedReader

#: Seconds between two attempts of a request, while the group is unavailable.
RETRY_DELAY: Final = 0.05
#: Seconds for which a request through a `Group` is retried. A client has its own timeout.
MEMBER_TIMEOUT: Final = 30.0
_NEEDS_KEY_VALUE: Final = (
    "KV, Lock and Election need a group whose machine is KeyValue; run one beside your own, "
    "with another key"
)


class _Cluster(Protocol):
    """An observable value: the id of the cluster that the target last heard from, or empty if none yet.

    A group gets a new cluster id when it starts again, as after a restore.
    """

    value: bytes

    def until(self, predicate: Callable[[bytes], bool], /) -> asyncio.Future[bytes]: ...


class Target(Protocol):
    """A connection to a group: a `Client` or a `Group`."""

    @property
    def node_name(self) -> str:
        """The name of the client or of the group's node."""
        ...

    @property
    def _cluster(self) -> _Cluster: ...

    @property
    def _returned(self) -> ReturnedReader | None: ...

    @property
    def _shared_secret(self) -> bytes: ...

    def _execute_urgent(self, command: Any, /) -> Awaitable[Applied[Any]]: ...

    def _follow_events(
        self, request: EventRequest, timeout: float, follower: Follower, /
    ) -> asyncio.Future[EventPage]: ...

    def _call_on_loop(self, callback: Callable[[], None], /) -> None: ...

    def execute(self, command: Any, /) -> Awaitable[Applied[Any]]:
        """Replicate a command exactly once."""
        ...

    def query(self, query: Any, /) -> Awaitable[Any]:
        """Run a linearizable query."""
        ...

    def read_events(self, request: EventRequest, /) -> Awaitable[EventPage]:
        """Return the next changes that match the request. If there is none yet, wait for one."""
        ...


class _GroupTarget(Target, Protocol):
    """The methods of a target that is a `Group`.

    Unlike a client's ``query``, a group's ``query`` may fail during an election, so the caller must retry.
    """

    def execute(self, command: Any, /, *, timeout: float = ...) -> Awaitable[Applied[Any]]: ...


class _Client(Protocol):
    """The methods of a target that is a `Client`.

    Even with the consistency ``"weak"``, which asks no quorum, a client never reads a state that is older
    than one that it has already seen.
    """

    def query(self, query: Any, consistency: str, /) -> Awaitable[Any]: ...


def check_target(target: Target) -> Target:
    """Return the target, or raise `ConfigError` unless it is an asynchronous client or group."""
    kind = type(target)
    # A blocking target would stop the event loop and apply a write before the first ``await`` fails.
    if kind.__module__.startswith("mosaik.blocking."):
        raise ConfigError(
            f"this handle is asynchronous, but the {kind.__name__} is blocking; "
            "import both from mosaik.blocking, or neither"
        )
    if not hasattr(target, "read_events"):
        raise ConfigError(f"the first argument must be a Client or a Group, not {kind.__name__}")
    return target


def cluster_of(target: Target) -> _Cluster:
    """Return the observable id of the cluster that the target last heard from.

    A group gets a new cluster id when it starts again, as after a restore. Right after a reply, the id is
    that of the cluster which sent the reply.
    """
    return target._cluster  # pyright: ignore[reportPrivateUsage]  # only handles need it


def returned_of(target: Target) -> ReturnedReader:
    """Return the decoder for a `Machine`'s events, for the newest schema version that the target knows.

    Raise `ConfigError` if the group's state machine is not a `Machine`.
    """
    if (returned := target._returned) is None:  # pyright: ignore[reportPrivateUsage]
        raise ConfigError(
            "the group has no events for watch(), which reads those of a Machine. For a "
            "KeyValue, use KV.watch()"
        )
    return returned


def shared_secret_of(target: Target) -> bytes:
    """Return a secret that the target shares with the members and clients of its group key, on every host."""
    return target._shared_secret  # pyright: ignore[reportPrivateUsage]  # only handles need it


def require_cluster(target: Target, expected: bytes) -> bytes:
    """Return the id of the target's cluster, or raise `Compacted` if it differs from ``expected``.

    ``expected`` is the id at the start of a read, or empty to accept any. The id changes when the group
    starts again, as after a restore, and the read cannot continue then.
    """
    cluster = cluster_of(target).value
    if expected not in (b"", cluster):
        raise Compacted(
            f"this read began in cluster {short(expected)}, which {short(cluster)} has replaced. "
            "Get the current revision, read the state again, and watch from that revision"
        )
    return cluster


def _is_member(target: object) -> TypeGuard[_GroupTarget]:
    return hasattr(target, "feed")


async def execute[R](target: Target, command: Command[R], member_timeout: float | None = None) -> R:
    """Replicate a command exactly once and return its result."""
    try:
        if _is_member(target):
            timeout = member_timeout or MEMBER_TIMEOUT
            applied: Applied[R] = await target.execute(command, timeout=timeout)
        else:
            applied = await target.execute(command)
    except CodecError as error:
        _explain(error)
        raise
    return applied.result


async def execute_urgent[R](target: Target, command: Command[R]) -> R:
    """Replicate a small command ahead of the target's other calls. It may be applied more than once."""
    return cast("R", (await target._execute_urgent(command)).result)  # pyright: ignore[reportPrivateUsage]


async def query_seen[R](target: Target, request: Query[R]) -> R:
    """Run a query on a state at least as new as every result that the target has received.

    A client needs no quorum for such a query. A `Group` runs a linearizable query instead, because a member's
    own state is temporarily older while the member rebuilds it.
    """
    if _is_member(target):
        return await query(target, request)
    return cast("R", await cast("_Client", target).query(request, "weak"))


async def query[R](target: Target, request: Query[R]) -> R:
    """Run a linearizable query and return its result."""
    try:
        result: R = await (
            _query_member(target, request) if _is_member(target) else target.query(request)
        )
    except CodecError as error:
        _explain(error)
        raise
    return result


def follow_events(
    target: Target, request: EventRequest, timeout: float, follower: Follower
) -> asyncio.Future[EventPage]:
    """Ask a member to push events to ``follower`` as they happen, up to one page of them.

    The returned future gives the page of events that follows the pushed ones. It fails with `QueryOffline` or
    `TimeoutError` if no quorum answers in time, or if the member is lost after it has pushed some events.
    Nothing is pushed once the future is done.

    A request without ``since`` starts a watch, and its page only has the current revision. The target sends
    none of its later commands until the future is done, so their events follow that revision. Such a request
    has no timeout, because a second one would come after those commands.
    """
    return target._follow_events(request, timeout, follower)  # pyright: ignore[reportPrivateUsage]


def call_ahead(target: Target, callback: Callable[[], None]) -> None:
    """Call a function on the target's event loop, before the target takes the caller's next command.

    Any thread may call this, and it does not wait.
    """
    target._call_on_loop(callback)  # pyright: ignore[reportPrivateUsage]


def _explain(error: CodecError) -> None:
    """Add to the error's message that the group's state machine must be `KeyValue`.

    Add nothing if the error is about a value that `KeyValue` cannot take.
    """
    if " of KeyValue: " not in str(error) and not isinstance(error, FrameTooLarge):
        error.args = (f"{error}. {_NEEDS_KEY_VALUE}",)


async def _query_member(member: _GroupTarget, request: object) -> Any:
    loop = asyncio.get_running_loop()
    deadline = loop.time() + MEMBER_TIMEOUT
    while True:
        try:
            return await member.query(request)
        except QueryOffline:
            if loop.time() >= deadline:
                raise
        await asyncio.sleep(RETRY_DELAY)
