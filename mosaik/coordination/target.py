"""What the handles need from a `Client` or a `Group`."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol, TypeGuard, TypeVar, cast

from mosaik.encoding.digest import short
from mosaik.errors import CodecError, Compacted, ConfigError, FrameTooLarge, QueryOffline
from mosaik.primitives.position import Applied
from mosaik.state_machine.protocol.calls import Command, Query
from mosaik.state_machine.protocol.events import EventPage, EventRequest, Follower
from mosaik.state_machine.protocol.returned import ReturnedReader

R = TypeVar("R")

#: Seconds between two attempts of a request, while the group is unavailable.
RETRY_DELAY: Final = 0.05
#: Seconds for which a request through a `Group` is retried. A client has its own timeout.
MEMBER_TIMEOUT: Final = 30.0
_NEEDS_KEY_VALUE: Final = (
    "KV, Lock and Election need a group whose machine is KeyValue; run one beside your own, "
    "with another key"
)


class _Cluster(Protocol):
    """The id of the cluster that a target was last in contact with. It is empty before the first."""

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

    def execute(self, command: Any, /) -> Awaitable[Applied[Any]]:
        """Replicate a command exactly once."""
        ...

    def query(self, query: Any, /) -> Awaitable[Any]:
        """Run a linearizable query."""
        ...

    def read_events(self, request: EventRequest, /) -> Awaitable[EventPage]:
        """Return the next events, waiting for one if necessary."""
        ...


class _Member(Target, Protocol):
    """A `Group`. Unlike a client's, its ``query`` does not outlast an election."""

    def execute(self, command: Any, /, *, timeout: float = ...) -> Awaitable[Applied[Any]]: ...


class _Client(Protocol):
    """A `Client`. Even its weak queries never read an older state than it has seen."""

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
    """Return the target's cluster. Right after a reply, it is the cluster that sent the reply."""
    return target._cluster  # pyright: ignore[reportPrivateUsage]  # only handles need it


def returned_of(target: Target) -> ReturnedReader:
    """Return the reader of a `Machine`'s events, under the newest spec that the target knows."""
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
    """Return the id of the target's cluster. Raise `Compacted` if a read began in another one."""
    cluster = cluster_of(target).value
    if expected not in (b"", cluster):
        raise Compacted(
            f"this read began in cluster {short(expected)}, which {short(cluster)} has replaced. "
            "Get the current revision, read the state again, and watch from that revision"
        )
    return cluster


def _is_member(target: object) -> TypeGuard[_Member]:
    return hasattr(target, "feed")


async def execute(target: Target, command: Command[R]) -> R:
    """Replicate a command exactly once and return its result."""
    try:
        if _is_member(target):
            applied: Applied[R] = await target.execute(command, timeout=MEMBER_TIMEOUT)
        else:
            applied = await target.execute(command)
    except CodecError as error:
        _explain(error)
        raise
    return applied.result


async def execute_urgent(target: Target, command: Command[R]) -> R:
    """Replicate a small command ahead of the target's other calls. It may be applied more than once."""
    return cast("R", (await target._execute_urgent(command)).result)  # pyright: ignore[reportPrivateUsage]


async def query_seen(target: Target, request: Query[R]) -> R:
    """Run a query on a state at least as new as every result that the target has received.

    A client needs no quorum for such a query. A member needs a quorum, because its state goes back while it
    is rebuilt.
    """
    if _is_member(target):
        return await query(target, request)
    return cast("R", await cast("_Client", target).query(request, "weak"))


async def query(target: Target, request: Query[R]) -> R:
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
    """Pass on up to a page of events as they happen. The result is the page that follows them.

    It fails with `QueryOffline` or `TimeoutError` if no quorum answers in time, or if the member is lost
    after a part. No part arrives once the future is done.
    """
    return target._follow_events(request, timeout, follower)  # pyright: ignore[reportPrivateUsage]


def _explain(error: CodecError) -> None:
    """Add the remedy, unless the error is about a value that `KeyValue` cannot take."""
    if " of KeyValue: " not in str(error) and not isinstance(error, FrameTooLarge):
        error.args = (f"{error}. {_NEEDS_KEY_VALUE}",)


async def _query_member(member: _Member, request: object) -> Any:
    loop = asyncio.get_running_loop()
    deadline = loop.time() + MEMBER_TIMEOUT
    while True:
        try:
            return await member.query(request)
        except QueryOffline:
            if loop.time() >= deadline:
                raise
        await asyncio.sleep(RETRY_DELAY)
