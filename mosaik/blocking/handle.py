"""The base class of blocking handles, and the helpers that derive their methods from asynchronous ones.

A handle wraps an asynchronous object, which runs on an event loop in mosaik's background thread.

``get = waits(KV.get)`` defines a blocking method with the signature and the docstring of the
asynchronous one, for type checkers too. Only methods that are overloaded, or that take or return
another handle, are written out.
"""

import asyncio
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Generator,
    Iterable,
    Iterator,
    Sequence,
)
from functools import partial, wraps
from typing import (
    Any,
    Concatenate,
    Final,
    Generic,
    Never,
    Protocol,
    Self,
    TypeVar,
    cast,
    overload,
)

from mosaik._util.process_bound import ProcessBound
from mosaik._util.validation import Seconds, seconds
from mosaik.blocking.limits import Failure, Limit, wait_failure, write_failure
from mosaik.blocking.loop import current
from mosaik.errors import ConfigError, Rejected
from mosaik.primitives.idempotency_key import IdempotencyKey
from mosaik.primitives.position import Applied
from mosaik.protocol.calls.importing import ROW_TIMEOUT, Import
from mosaik.protocol.calls.results import AppliedRange
from mosaik.state_machine.protocol.calls import Returning

A_co = TypeVar("A_co", covariant=True)
C = TypeVar("C")
R = TypeVar("R")


class Handle(ProcessBound, Generic[A_co]):
    """A blocking wrapper of an asynchronous object that runs on mosaik's background event loop.

    A forked child process can use the wrapper only if ``recreate`` is given, which creates an equivalent
    object in the child. If ``timeout`` is given, a method that waits raises `TimeoutError` after that many
    seconds.
    """

    def __init__(
        self,
        wrapped: A_co,
        recreate: Callable[[], A_co] | None = None,
        timeout: float | None = None,
    ) -> None:
        #: The object of each process. A child keeps the parent's, so that they are not finalized.
        self._wrapped: Final = {current(): wrapped}
        self._recreate = recreate
        self._timeout: Final = timeout

    @property
    def _is_inherited(self) -> bool:
        """True in a forked child that has only its parent's asynchronous object, which it cannot use."""
        return current() not in self._wrapped

    def _unwrap(self) -> A_co:
        process = current()
        if process not in self._wrapped:
            if self._recreate is None:
                raise ConfigError(
                    f"this {type(self).__name__} was opened or closed before a fork, and belongs to "
                    "the parent process. That happens at import under gunicorn's --preload, and under "
                    "uWSGI without lazy-apps. Create it after the fork, for example at the first request. "
                    "Several workers cannot share a node: run the server as `mosaik node -- COMMAND`, "
                    "and use a Client, which works on both sides of a fork"
                )
            # If two threads get here, both use the first object. The other has no resources yet.
            self._wrapped.setdefault(process, self._recreate())
        return self._wrapped[process]

    def _request_timeout(self, failure: Failure) -> float | None:
        """Return the wrapped object's own timeout in seconds for one kind of request, or None if it has none.

        ``failure`` identifies the kind: for example, `write_failure` stands for commands.
        """
        return self._timeout

    def _limit(self, failure: Failure, timeout: Seconds | None = None, **details: Any) -> Limit:
        """Return the `Limit` that says how long a request waits for a stuck event loop, and what it raises.

        ``failure`` creates the error, and ``details`` become attributes of the error. Without ``timeout``,
        the wrapped object's own timeout applies.
        """
        limit = self._request_timeout(failure) if timeout is None else seconds("timeout", timeout)
        return Limit(limit, partial(failure, **details))

    def __repr__(self) -> str:
        state = "of the parent process" if self._is_inherited else repr(self._unwrap())
        return f"<blocking {type(self).__name__} {state}>"


class _Closable(Protocol):
    async def close(self) -> None: ...


C_co = TypeVar("C_co", bound=_Closable, covariant=True)


class Closing(Handle[C_co]):
    """A handle that is closed by `close` or at the end of a ``with`` block."""

    def close(self) -> None:
        """Close the handle. In a forked child, this leaves the parent's handle open.

        Raises:
            TimeoutError: The background thread does not run. It closes the handle if it runs again.
        """
        self._close(is_quiet=False)

    def _close(self, *, is_quiet: bool) -> None:
        self._recreate = None
        if not self._is_inherited:
            timeout = self._request_timeout(wait_failure)
            current().close(self._unwrap().close, timeout, is_quiet=is_quiet)
            current().at_exit.pop(id(self._unwrap()), None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object = None, *_: object) -> None:
        self._close(is_quiet=kind is not None)  # The block's error may be an `OutcomeUnknown`.


class Executing(Closing[C_co], Generic[C_co, C, R]):
    """The base class that gives the blocking `Group` and `Client` their methods for executing commands."""

    @overload
    def execute[T](
        self,
        command: Returning[C, T],
        *,
        timeout: Seconds | None = ...,
        idempotency_key: IdempotencyKey | None = ...,
    ) -> Applied[T]: ...
    @overload
    def execute(
        self,
        command: C,
        *,
        timeout: Seconds | None = ...,
        idempotency_key: IdempotencyKey | None = ...,
    ) -> Applied[R]: ...
    def execute(
        self,
        command: Any,
        *,
        timeout: Seconds | None = None,
        idempotency_key: IdempotencyKey | None = None,
    ) -> Applied[Any]:
        """Replicate a command exactly once; see `mosaik.Group.execute` and `mosaik.Client.execute`."""

        def work(target: Any) -> Any:
            return target.execute(command, timeout=timeout, idempotency_key=idempotency_key)

        limit = self._limit(write_failure, timeout, commands=[command])
        applied: Applied[Any] = call(self, work, limit=limit)
        return applied

    @overload
    def execute_many[T](
        self, commands: Sequence[Returning[C, T]], *, timeout: Seconds | None = ...
    ) -> AppliedRange[T]: ...
    @overload
    def execute_many(
        self, commands: Sequence[C], *, timeout: Seconds | None = ...
    ) -> AppliedRange[R]: ...
    def execute_many(
        self, commands: Sequence[Any], *, timeout: Seconds | None = None
    ) -> AppliedRange[Any]:
        """Replicate commands in order; see `mosaik.Group.execute_many` and `mosaik.Client.execute_many`."""

        def work(target: Any) -> Any:
            return target.execute_many(commands, timeout=timeout)

        limit = self._limit(write_failure, timeout, commands=commands)
        applied: AppliedRange[Any] = call(self, work, limit=limit)
        return applied

    def execute_each(
        self,
        commands: Iterable[C],
        *,
        skip: int = 0,
        timeout: Seconds = ROW_TIMEOUT,
        on_progress: Callable[[int], object] | None = None,
        on_rejected: Callable[[int, Rejected], object] | None = None,
    ) -> int:
        """Execute any number of commands in order, as a bulk import; see `mosaik.Group.execute_each`.

        The iterable and the callbacks run on the caller's thread, so they may block. A
        `KeyboardInterrupt` has an `ImportStopped` as its ``__cause__``, which says how far the import got.
        """
        target: Any = self._unwrap()
        rows = Import(target._import_target(), skip, timeout, on_progress, on_rejected)
        # A round may wait for a pack, and then for rows.
        limit = self._limit(wait_failure, 2 * timeout)
        return rows.run_blocking(commands, lambda: current().run(rows.send, limit=limit))


def unwrap[A](handle: Handle[A]) -> A:
    """Return the asynchronous object of a blocking handle of this process, or raise `ConfigError`."""
    if not isinstance(handle, Handle):  # pyright: ignore[reportUnnecessaryIsInstance]  # for untyped callers
        raise ConfigError(
            f"expected a handle from mosaik.blocking, not {handle!r}; "
            "import Client and Network from mosaik.blocking, not from mosaik"
        )
    return handle._unwrap()  # pyright: ignore[reportPrivateUsage]


def call[A, T](
    handle: Handle[A],
    work: Callable[[A], Awaitable[T]],
    *,
    undo: Callable[[T], Awaitable[object]] | None = None,
    timeout: float | None = None,
    limit: Limit | None = None,
) -> T:
    """Await ``work(obj)`` on the background event loop, where ``obj`` is the object that `handle` wraps.

    The caller blocks until the result is there. ``timeout`` is for work that has no timeout of its own, and
    raises `TimeoutError`. See `LoopThread.run` for `undo` and `limit`.
    """
    wrapped, limit = unwrap(handle), limit or Limit(timeout)
    if timeout is None:
        return current().run(lambda: work(wrapped), undo, limit)

    async def limited() -> T:
        try:
            async with asyncio.timeout(timeout):
                return await work(wrapped)
        except TimeoutError:
            raise TimeoutError(f"the wait did not end within {timeout:g} s") from None

    return current().run(limited, undo, limit)


def read[A, T](handle: Handle[A], function: Callable[[A], T]) -> T:
    """Call a synchronous function on the background event loop, passing the object that `handle` wraps."""

    async def work(wrapped: A) -> T:
        return function(wrapped)

    return call(handle, work, limit=handle._limit(wait_failure))  # pyright: ignore[reportPrivateUsage]


def iterate[A, T](
    handle: Handle[A], start: Callable[[A], AsyncIterator[T]], limit: Limit
) -> Generator[T]:
    """Yield the items of the asynchronous iterator that `start` creates from the object that `handle` wraps.

    The background event loop closes that iterator once it is garbage-collected.
    """
    items = read(handle, start)
    while True:
        try:
            yield call(handle, lambda _: anext(items), limit=limit)
        except StopAsyncIteration:
            return


def waits[A, **P, T](
    method: Callable[Concatenate[A, P], Awaitable[T]],
    failure: Failure = wait_failure,
    *,
    is_open_ended: bool = False,
) -> Callable[Concatenate[Handle[A], P], T]:
    """Turn an asynchronous method into a handle's blocking method, which awaits it on the background loop.

    ``failure`` creates the error that is raised if that loop is stuck; see `Limit`. With ``is_open_ended``,
    the method may legitimately take longer than the handle's timeout for requests.
    """

    def blocking(self: Handle[A], /, *args: Any, **kwargs: Any) -> T:
        bound, timeout = _bind(method, args, kwargs), kwargs.get("timeout")
        is_limited = timeout is not None or not is_open_ended
        limit = self._limit(failure, timeout) if is_limited else Limit(None, failure)  # pyright: ignore[reportPrivateUsage]
        return call(self, bound, timeout=self._timeout, limit=limit)  # pyright: ignore[reportPrivateUsage]

    return wraps(method)(blocking)


def reads[A, **P, T](
    method: Callable[Concatenate[A, P], T],
) -> Callable[Concatenate[Handle[A], P], T]:
    """Turn a synchronous method into a handle's thread-safe method, which calls it on the background loop."""

    def blocking(self: Handle[A], /, *args: Any, **kwargs: Any) -> T:
        return read(self, _bind(method, args, kwargs))

    return wraps(method)(blocking)


def constructor_of[**P](
    cls: Callable[P, object],
) -> Callable[[Callable[..., None]], Callable[Concatenate[Any, P], None]]:
    """Return a decorator that gives an ``__init__`` the signature of the constructor of `cls`.

    It is for an ``__init__`` that only passes its arguments on to `cls`.
    """
    return wraps(cls.__init__)


def _bind[T](
    method: Callable[..., T], args: tuple[object, ...], kwargs: dict[str, object]
) -> Callable[[object], T]:
    positional = [_prepare(value) for value in args]
    named = {name: _prepare(value) for name, value in kwargs.items()}
    return lambda wrapped: method(wrapped, *positional, **named)


def _prepare(argument: object) -> object:
    """Convert an argument of a blocking method for the asynchronous method that it wraps.

    A handle becomes the object that it wraps. An iterator is read into a list on the caller's thread, because
    it might block the event loop.
    """
    if isinstance(argument, Handle):
        return unwrap(cast("Handle[object]", argument))
    return list(cast("Iterator[object]", argument)) if isinstance(argument, Iterator) else argument


class Attribute[T]:
    """A descriptor for a read-only attribute of a handle, which reads the wrapped object's attribute."""

    def __set_name__(self, owner: type[Handle[object]], name: str) -> None:
        self._name = name

    def __get__(self, handle: Handle[object] | None, owner: object = None) -> T:
        if handle is None:
            return cast("T", self)
        return cast("T", read(handle, lambda wrapped: getattr(wrapped, self._name)))

    def __set__(self, handle: Handle[object], value: Never) -> None:
        raise AttributeError(f"{type(handle).__name__}.{self._name} is read-only")
