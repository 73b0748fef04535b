"""`GroupHandle`, the type of a handle that may be a `Group` or a `Client`."""

from collections.abc import AsyncIterable, Callable, Iterable, Sequence
from typing import Any, Protocol, overload

from mosaik._util.validation import Seconds
from mosaik.coordination.target import Target
from mosaik.errors import Rejected
from mosaik.primitives.idempotency_key import IdempotencyKey
from mosaik.primitives.ids import PeerId
from mosaik.primitives.position import Applied
from mosaik.protocol.calls.results import AppliedRange, Consistency, Pending, QueryResultAt
from mosaik.state_machine.protocol.calls import Returning


class GroupHandle[C, Q, R](Target, Protocol):
    """The methods that `Group` and `Client` have in common; see those classes for their documentation.

    `KV`, `Lock` and `watch` accept any `GroupHandle`.
    """

    @property
    def leader(self) -> PeerId | None:
        """The leader, if one is known."""
        ...

    @property
    def machine_version(self) -> int | None:
        """The version of the state machine that the group runs, or None while a client is not connected."""
        ...

    @overload
    def execute[T](
        self,
        command: Returning[C, T],
        *,
        timeout: Seconds | None = ...,
        idempotency_key: IdempotencyKey | None = ...,
    ) -> Pending[Applied[T]]: ...
    @overload
    def execute(
        self,
        command: C,
        *,
        timeout: Seconds | None = ...,
        idempotency_key: IdempotencyKey | None = ...,
    ) -> Pending[Applied[R]]: ...
    def execute(
        self,
        command: Any,
        *,
        timeout: Seconds | None = ...,
        idempotency_key: IdempotencyKey | None = ...,
    ) -> Pending[Any]:
        """Replicate a command, as `Group.execute` does."""
        ...

    @overload
    def execute_many[T](
        self, commands: Sequence[Returning[C, T]], *, timeout: Seconds | None = ...
    ) -> Pending[AppliedRange[T]]: ...
    @overload
    def execute_many(
        self, commands: Sequence[C], *, timeout: Seconds | None = ...
    ) -> Pending[AppliedRange[R]]: ...
    def execute_many(
        self, commands: Sequence[Any], *, timeout: Seconds | None = ...
    ) -> Pending[Any]:
        """Replicate several commands, as `Group.execute_many` does."""
        ...

    async def execute_each(
        self,
        commands: Iterable[C] | AsyncIterable[C],
        *,
        skip: int = ...,
        timeout: Seconds = ...,
        on_progress: Callable[[int], object] | None = ...,
        on_rejected: Callable[[int, Rejected], object] | None = ...,
    ) -> int:
        """Execute any number of commands from an iterable, as `Group.execute_each` does."""
        ...

    @overload
    def query[T](
        self,
        query: Returning[Q, T],
        consistency: Consistency = ...,
        *,
        timeout: Seconds | None = ...,
    ) -> Pending[T]: ...
    @overload
    def query(
        self, query: Q, consistency: Consistency = ..., *, timeout: Seconds | None = ...
    ) -> Pending[R]: ...
    def query(
        self, query: Any, consistency: Consistency = ..., *, timeout: Seconds | None = ...
    ) -> Pending[Any]:
        """Read the state, as `Group.query` does."""
        ...

    @overload
    def query_at[T](
        self,
        query: Returning[Q, T],
        consistency: Consistency = ...,
        *,
        timeout: Seconds | None = ...,
    ) -> Pending[QueryResultAt[T]]: ...
    @overload
    def query_at(
        self, query: Q, consistency: Consistency = ..., *, timeout: Seconds | None = ...
    ) -> Pending[QueryResultAt[R]]: ...
    def query_at(
        self, query: Any, consistency: Consistency = ..., *, timeout: Seconds | None = ...
    ) -> Pending[Any]:
        """Run a query and also return the log index at which it ran, as `Group.query_at` does."""
        ...
