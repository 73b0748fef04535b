"""The blocking form of `mosaik.coordination.Watch`."""

from __future__ import annotations

import asyncio
from typing import Any, Generic, Self, TypeVar, overload

from mosaik import coordination as aio
from mosaik.blocking.client import Client
from mosaik.blocking.group import Group
from mosaik.blocking.handle import Handle, call, read, unwrap
from mosaik.blocking.loop import current
from mosaik.coordination.watching import DEFAULT_TIMEOUT
from mosaik.machines.events import Event

V = TypeVar("V")

#: A blocking connection to a group.
Target = Client[Any, Any, Any] | Group[Any, Any, Any]


def unwrap_target(target: Target) -> aio.Target:
    """Return the asynchronous client or group of this process."""
    handle: Handle[aio.Target] = target
    return unwrap(handle)


class Watch(Handle[aio.Watch[V]], Generic[V]):
    """An endless iterator over events, with the guarantees of `mosaik.coordination.Watch`.

    Use it from one thread at a time, in the process that created it.
    """

    def __init__(self, wrapped: aio.Watch[V]) -> None:
        super().__init__(wrapped)
        #: The step whose outcome the caller has not received. It continues between two calls of
        #: `poll`, so that no event is missed and a lost quorum is still reported.
        self._step: asyncio.Task[Event[V]] | None = None

    @property
    def revision(self) -> int | None:
        """The ``since`` with which a new watch would continue this one. None before it has started."""

        def revision(events: aio.Watch[V]) -> int | None:
            step = self._step
            if step is not None and step.done() and step.exception() is None:
                return step.result().revision - 1
            return events.revision

        return read(self, revision)

    def poll(self, timeout: float | None) -> Event[V] | None:
        """Return the next event, or None if none arrives within ``timeout`` seconds."""

        async def wait(events: aio.Watch[V]) -> asyncio.Task[Event[V]] | None:
            if self._step is None:
                self._step = current().spawn(events.__anext__())
                # An error that the caller never asks for need not be logged.
                self._step.add_done_callback(lambda step: step.cancelled() or step.exception())
            await asyncio.wait([self._step], timeout=timeout)
            return self._step if self._step.done() else None

        step = call(self, wait)
        if step is None:
            return None
        self._step = None
        return step.result()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event[V]:
        event = self.poll(None)
        assert event is not None
        return event

    def __del__(self) -> None:
        step = self._step
        if step is not None and not step.done() and not self._is_inherited:
            step.get_loop().call_soon_threadsafe(step.cancel)


@overload
def watch(
    target: Target,
    key: str = "",
    *,
    type: type[V],
    exact: bool = False,
    since: int | None = None,
    timeout: float = DEFAULT_TIMEOUT,
) -> Watch[V]: ...
@overload
def watch(
    target: Target,
    key: str = "",
    *,
    type: Any = Any,
    exact: bool = False,
    since: int | None = None,
    timeout: float = DEFAULT_TIMEOUT,
) -> Watch[Any]: ...
def watch(
    target: Target,
    key: str = "",
    *,
    type: Any = Any,
    exact: bool = False,
    since: int | None = None,
    timeout: float = DEFAULT_TIMEOUT,
) -> Watch[Any]:
    """Watch the events that a `Machine` emits; see `mosaik.coordination.watch`."""
    return Watch(
        aio.watch(unwrap_target(target), key, type=type, exact=exact, since=since, timeout=timeout)
    )
