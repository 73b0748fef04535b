"""`Rpc`, one request of an etcd client over gRPC or JSON, and the limits that all calls share.

Theory of operation
-------------------
A connection feeds the bytes of the requests to a call, and a task runs the method's handler. The handler's
`Rpc.send` waits while the client does not read, so a call holds at most one reply, or a few small ones.

The memory of a call is charged to one `CallBudget`: a fixed amount, unread requests, the reply and its
watches. When the budget is exceeded, the call that uses the most is ended. A client that sends without
reading therefore harms only itself.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator
from time import perf_counter
from typing import Final

from mosaik._util.logging import get_logger
from mosaik.etcd.client import Client
from mosaik.etcd.encoding import Fields, Output
from mosaik.etcd.messages import Message, Method
from mosaik.etcd.status import Code, StatusError, status_of, too_large
from mosaik.primitives.access import Caller
from mosaik.services.server.admission import Pass

log = get_logger("mosaik.etcd")

#: Limit: An encoded request
#: Value: {MAX_REQUEST_BYTES:size}, as in etcd
#: Beyond it: An error
#: Remedy: Split it.
MAX_REQUEST_BYTES: Final = 2 << 20
#: Limit: The memory of all open calls together, which also bounds one reply
#: Value: {MAX_HELD_BYTES:size}
#: Beyond it: A call fails.
#: Remedy: Read ranges with a limit.
MAX_HELD_BYTES: Final = 256 << 20
#: The bytes that are charged for a call as such.
CALL_BYTES: Final = 8 << 10
#: Seconds in which a client must complete a request that it has begun.
REQUEST_TIMEOUT: Final = 30.0
#: Seconds of work in steps after which the event loop gets a turn.
_SLICE: Final = 0.002
#: The bytes of a reply that are encoded without a pause.
_STEP_BYTES: Final = 4 << 10


class CallBudget:
    """Limits the memory and the event loop time that all calls on a node's etcd port use together."""

    def __init__(self) -> None:
        self.calls: Final[set[Rpc]] = set()
        self.held = 0
        self._turns: Final = asyncio.Lock()
        self._slice_ends = 0.0

    async def pause(self) -> None:
        """Yield to the event loop if long-running calls have used up their shared time slice of 2 ms.

        Call this between two steps of long work, so that the work does not stall other tasks.
        """
        if perf_counter() > self._slice_ends:
            async with self._turns:
                if perf_counter() > self._slice_ends:
                    await asyncio.sleep(0)
                    self._slice_ends = perf_counter() + _SLICE

    def enforce(self) -> None:
        """Abort the open calls that hold the most memory, until the remaining calls fit the limit.

        Calls of clients that have not authenticated are aborted first.
        """
        while self.held > MAX_HELD_BYTES:
            text = (
                f"mosaik: the open calls hold more than {MAX_HELD_BYTES >> 20} MiB, and this one holds "
                "the most; read a large range in pages, with a limit"
            )
            largest = max(self.calls, key=lambda call: (call.client.is_stranger, call.held))
            largest.abort(StatusError(Code.RESOURCE_EXHAUSTED, text))


class Rpc(ABC):
    """A client's call of a method of etcd's protocol.

    Attributes:
        token: The authentication token that the client has sent, if any.
        login: The credential for which the token was issued, once the token has been verified.
        caller: The rights of the token, or else of the certificate. None on a port that needs neither.
        requires_leader: The client has asked that the call fail while there is no leader.
        is_input_complete: The client will send no more requests.
        has_written: The call has submitted a command.
        guard: Runs before each reply, and raises an error if the client has lost its access meanwhile.
    """

    token = b""
    login: Pass | None = None
    caller: Caller | None = None
    _max_input = MAX_HELD_BYTES
    _task: asyncio.Task[None]

    def __init__(
        self, method: Method, budget: CallBudget, client: Client, *, requires_leader: bool
    ) -> None:
        self.method: Final = method
        self.budget: Final = budget
        self.client: Final = client
        self.requires_leader: Final = requires_leader
        self.is_input_complete = False
        self.has_written = False
        self.guard: Callable[[Rpc], None] = lambda _: None
        self.held = 0
        self._input = bytearray()
        self._waiter: asyncio.Future[None] | None = None
        self._is_woken = False
        self._has_ended = False

    @abstractmethod
    def take(self) -> Message | None:
        """Return the next request if it has arrived. Raise `StatusError` if it is invalid."""

    @abstractmethod
    def _encode(self, fields: Fields, output: Output) -> Iterator[None]: ...

    @abstractmethod
    async def _write(self, output: Output) -> None:
        """Send a reply, as fast as the client reads it."""

    @abstractmethod
    def encode_piece(self, fields: Fields) -> bytes:
        """Encode some fields of a small reply, to be combined with its other fields by `send_joined`.

        Any call of the same class and method can reuse the bytes, so many watchers need only one encoding.
        """

    @abstractmethod
    async def _write_joined(self, replies: list[tuple[bytes, bytes]]) -> None: ...

    @abstractmethod
    def _finish(self, status: StatusError | None) -> None:
        """Tell the client that the call has ended, with the error ``status`` or, if it is None, success."""

    def start(self, serve: Serve) -> None:
        """Run ``serve`` for this call in a task."""
        self._task = asyncio.create_task(self._run(serve))
        self.budget.calls.add(self)
        self.hold(CALL_BYTES)

    async def _run(self, serve: Serve) -> None:
        try:
            await serve(self)
        except Exception as error:
            status = status_of(error)
            if status.code is Code.INTERNAL and status is not error:
                log.exception("%s failed", self.method.path)
            self._end(status)
        else:
            self._end(None)

    def abort(self, status: StatusError) -> None:
        """End the call now. A write that it has submitted may still be applied."""
        if not self._has_ended:
            self._end(status)
            self._task.cancel()

    def _end(self, status: StatusError | None) -> None:
        if not self._has_ended:
            self.hold(-self.held)
            self._has_ended = True
            self._input.clear()
            self.budget.calls.remove(self)
            self._finish(status)

    def hold(self, size: int) -> None:
        """Count ``size`` more bytes of this call's memory against the limit that all calls share.

        The bytes count until the call ends. A negative size releases bytes earlier.
        """
        if not self._has_ended:
            self.held += size
            self.budget.held += size
            if self.budget.held > MAX_HELD_BYTES and size > 0:
                self.budget.enforce()

    def feed(self, data: bytes, *, is_last: bool = False) -> None:
        """Add bytes that the client has sent."""
        if not self._has_ended:
            self._input += data
            self.hold(len(data))
            if len(self._input) > self._max_input:
                self.abort(too_large())
        self.is_input_complete = is_last
        self.wake()

    def limit_input(self, size: int) -> None:
        """Fail the call if it has more unread bytes than this, now or later."""
        self._max_input = size
        if len(self._input) > size:
            raise too_large()

    def _consume(self, size: int) -> None:
        del self._input[:size]
        if self.method.is_stream:  # A unary call holds its request until it ends.
            self.hold(-size)

    def wake(self) -> None:
        """End the current or next `wait`."""
        self._is_woken = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def wait(self) -> None:
        """Wait until the client sends more bytes or `wake` is called."""
        if not self._is_woken:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        self._is_woken = False

    async def receive(self) -> Message:
        """Return the request of a unary call."""
        request = self.take()
        if request is not None:
            return request
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT):
                while (request := self.take()) is None and not self.is_input_complete:
                    await self.wait()
        except TimeoutError:
            raise StatusError(
                Code.DEADLINE_EXCEEDED, "mosaik: the request was not completed"
            ) from None
        if request is None:
            raise StatusError(Code.INVALID_ARGUMENT, "mosaik: the call has no complete request")
        return request

    async def send(self, fields: Fields) -> None:
        """Encode and send a reply."""
        self.guard(self)
        output, charged = Output(), 0
        for _ in self._encode(fields, output):
            if output.size - charged > _STEP_BYTES:
                self.hold(output.size - charged)
                charged = output.size
                await self.budget.pause()
        self.hold(output.size - charged)
        charged = output.size
        if self._has_ended:  # The budget has ended this call, and its task has yet to notice.
            raise asyncio.CancelledError
        await self._write(output)
        self.hold(-charged)

    async def send_joined(self, replies: list[tuple[bytes, bytes]], size: int) -> None:
        """Send several small replies on a stream. ``size`` is their total size in bytes.

        Each reply is given as two results of `encode_piece`, which are joined into one message.
        """
        self.guard(self)
        self.hold(size)
        if self._has_ended:
            raise asyncio.CancelledError
        await self._write_joined(replies)
        self.hold(-size)


type Serve = Callable[[Rpc], Awaitable[None]]
