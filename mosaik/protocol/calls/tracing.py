"""Distributed tracing: creates the span of a command or query, and carries its context to the leader.

Theory of operation
-------------------
A trace context travels outside its command's payload, as an *offer*: the context together with the command's
session and sequence number. The payload is the same with and without an offer, so it cannot affect a
command's hash, a limit or a replica. The sender offers it again with every attempt, so it reaches a new
leader too. A member keeps what it was offered in its `TraceTable`, from where it goes on to the leader. A
context that is lost or invalid costs only spans.
"""

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Annotated, Any, Final

from msgspec import Meta

from mosaik._util.spans import MAX_CONTEXT, Span, is_valid_context
from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import CodecError, Rejected
from mosaik.primitives.position import Applied
from mosaik.primitives.session_header import unwrap
from mosaik.protocol.calls.results import Pending
from mosaik.protocol.calls.unawaited import Observer
from mosaik.state_machine.protocol.calls import name_of
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.state_machine.protocol.state_machine import StateMachine

#: The most contexts in a table, which then holds about 12 MiB at most.
#: Limit: The traced commands on one member that are on their way to the leader
#: Value: {MAX_CONTEXTS}
#: Beyond it: The oldest command loses its trace context.
MAX_CONTEXTS: Final = 16 * 1024
#: A table is emptied after so many seconds without a new context.
_IDLE_SECONDS: Final = 60.0
#: A frame of a client and a forwarded batch have at most so many commands.
_MAX_OFFERED: Final = 512

#: A command's session and sequence number, and its trace context.
Offer = tuple[tuple[int, int], bytes]
offers_codec: Final[Codec[list[Offer]]] = PlainCodec(
    Annotated[list[Offer], Meta(max_length=_MAX_OFFERED)], limit=_MAX_OFFERED * (MAX_CONTEXT + 32)
)


def trace_call(
    operation: str,
    machine: StateMachine[Any, Any, Any],
    calls: Sequence[object],
    submit: Callable[[bytes], Pending[Any]],
) -> Pending[Any]:
    """Start a tracing span, call ``submit`` with the trace context to send, and return its future.

    The span ends when that future is done.
    """
    span = _start_call(operation, machine, calls)
    runs_on_leader = internals_of(machine).call_names is not None
    try:
        pending = submit(span.context if runs_on_leader else b"")
    except BaseException as error:
        span.end(error)
        raise
    if pending.done():
        _on_done(span, pending)
    else:
        pending.add_done_callback(Observer(_on_done, span))
    return pending


def trace_blocking_query[T](
    machine: StateMachine[Any, Any, Any], query: object, run: Callable[[], T]
) -> T:
    """Call ``run``, which performs a query synchronously, inside a tracing span, and return its result."""
    span = _start_call("query", machine, [query])
    try:
        result = run()
    except BaseException as error:
        _end_call(span, error)
        raise
    _end_call(span, None)
    return result


def _start_call(
    operation: str, machine: StateMachine[Any, Any, Any], calls: Sequence[object]
) -> Span:
    attributes: dict[str, str | int] = {
        "db.system.name": "mosaik",
        "db.namespace": type(machine).__name__,
        "db.operation.name": operation,
    }
    name = operation
    if len(names := {*map(name_of, map(type, calls))}) == 1:
        attributes["db.stored_procedure.name"] = target = names.pop()
        name = f"{operation} {target}"
    if len(calls) > 1:
        attributes["db.operation.batch.size"] = len(calls)
    return Span(name, "CLIENT", attributes)


def _on_done(span: Span, pending: asyncio.Future[Any]) -> None:
    # After `exception()`, asyncio would no longer log the error of a call that nobody awaits.
    error = asyncio.CancelledError() if pending.cancelled() else pending._exception  # pyright: ignore[reportPrivateUsage]
    if error is None and isinstance(pending.result(), Applied):
        span.set("mosaik.log.index", int(pending.result()))
    _end_call(span, error)


def _end_call(span: Span, error: BaseException | None) -> None:
    if isinstance(error, Rejected):  # The machine has answered as it should.
        span.set("db.response.status_code", type(error).__name__)
        error = None
    span.end(error)


def numbers_of(payloads: Iterable[bytes]) -> Iterator[tuple[int, int]]:
    """Yield the session id and sequence number of each encoded command that has them."""
    for payload in payloads:
        header, _ = unwrap(payload)
        if header is not None:
            yield header.session, header.sequence


class TraceTable:
    """The trace contexts of the commands that have recently passed through this member to the leader.

    Attributes:
        contexts: The contexts by their command's session id and sequence number. For the command that a task
            returns, the key is the task's id and the number of its run.
    """

    def __init__(self) -> None:
        self.contexts: Final = OrderedDict[Hashable, bytes]()
        self._added_at = 0.0

    def add(self, number: Hashable, context: bytes) -> None:
        if is_valid_context(context):
            self.contexts[number] = context
            self._added_at = time.monotonic()
            if len(self.contexts) > MAX_CONTEXTS:
                self.contexts.popitem(last=False)

    def receive(self, offers: bytes) -> None:
        """Store the encoded trace contexts that a peer has sent with its commands. Ignore invalid ones."""
        with suppress(CodecError):
            for number, context in offers_codec.decode(offers):
                self.add(number, context)

    def offers_for(self, payloads: Sequence[bytes]) -> bytes:
        """Return the encoded trace contexts to forward with these commands, or ``b""`` if there are none.

        The contexts stay in the table, because the leader may refuse the commands.
        """
        self._expire()
        offers = [(it, self.contexts[it]) for it in numbers_of(payloads) if it in self.contexts]
        return offers_codec.encode(offers) if offers else b""

    def take(self, number: Hashable) -> bytes:
        """Remove and return a command's trace context, or ``b""`` if it has none."""
        context = self.contexts.pop(number, b"")
        self._expire()
        return context

    def _expire(self) -> None:
        if time.monotonic() > self._added_at + _IDLE_SECONDS:
            self.contexts.clear()
