"""Takes a client's new calls, and limits those that nobody awaits.

A call has only its payload and its future. All other work is done per `CallBatch`. A call joins the latest
batch of its kind if that has the same options, and has only just begun.

A *lone* call is one that is made while no other is unfinished, except for requests for events. If the
previous call was lone too, it is sent at once. So the first of many concurrent callers still waits for the
others. A blocking caller tries a lone query on its own thread first; see `mosaik.client.direct`.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import astuple

from mosaik.client.dispatch.calls import (
    BATCH_CALLS,
    COMMAND,
    EVENTS,
    URGENT,
    CallBatch,
    CallKind,
    Read,
    size_of,
)
from mosaik.client.dispatch.cancels import Cancels
from mosaik.client.dispatch.queues import Queues
from mosaik.client.dispatch.receiver import Receiver
from mosaik.client.dispatch.table import CallTable, failure
from mosaik.client.dispatch.waiters import Waiters
from mosaik.errors import Offline
from mosaik.protocol.calls.results import Pending
from mosaik.protocol.calls.trust import OVERDRAFT, Account, TrustedCalls
from mosaik.protocol.clients.wire import Reply
from mosaik.state_machine.protocol.events import Follower

#: Limit: The calls that wait in one client
#: Value: {MAX_CALLS}, or {MAX_CALL_BYTES:size}
#: Beyond it: A task that awaits each call waits. Other calls fail with `Offline` or `QueryOffline`, and
#:     earlier calls go on.
#: Remedy: Await the calls, or use `execute_each`.
MAX_CALLS: Final = 256 * 1024
MAX_CALL_BYTES: Final = 256 * 1024 * 1024
#: Seconds for which a batch takes further calls. They share its deadline; this is a timer's resolution.
_BATCH_TIME: Final = 0.001


class Intake:
    """Turns calls into batches, and queues them."""

    def __init__(
        self,
        table: CallTable,
        queues: Queues,
        receiver: Receiver,
        cancels: Cancels,
        waiters: Waiters,
    ) -> None:
        self._table, self._sent, self._queues = table, table.sent, queues
        self._receiver, self._cancels, self._waiters = receiver, cancels, waiters
        self._loop = asyncio.get_running_loop()
        self._trusted: Final = TrustedCalls()
        self._was_lone = False

    def submit(
        self,
        kind: CallKind,
        value: object,
        payload: bytes,
        version: int,
        timeout: float,
        trace: bytes = b"",
        *,
        key: bytes = b"",
        with_index: bool = False,
        follower: Follower | None = None,
        is_paced: bool = False,
    ) -> Pending[Any]:
        """Queue a call, and return the future for its outcome. See `CallBatch` for the arguments.

        ``is_paced`` says that the caller limits its own calls, so the limits on unfinished calls need not.
        """
        table = self._table
        if (table.calls >= MAX_CALLS or table.call_bytes >= MAX_CALL_BYTES) and not is_paced:
            call = partial(self.submit, kind, value, payload, version, timeout, trace, key=key)
            call = partial(call, with_index=with_index, is_paced=True)
            return self._exceed(kind, [value], len(payload), call)
        pending: Pending[Any] = Pending(loop=self._loop)
        batch, now = table.open.get(kind), self._loop.time()
        if (
            batch is not None
            and batch.timeout == timeout
            and batch.version == version
            and batch.trace == trace
            and batch.with_index is with_index
            and not (key or batch.key)
            and len(batch.values) < BATCH_CALLS
            and now - batch.started < _BATCH_TIME
        ):
            batch.values.append(value)
            batch.payloads.append(payload)
            batch.futures.append(pending)
            table.calls += 1
            table.call_bytes += len(payload)
            self._was_lone = False
            return pending
        id_ = next(table.ids)
        batch = CallBatch(
            id_, kind, [value], [payload], [pending], version, now, timeout, key, with_index
        )
        batch.trace, others = trace, table.calls
        table.add(batch)
        if kind is EVENTS:
            batch.follower = follower
            pending.add_done_callback(partial(self._cancels.cancel_poll, batch))
            if follower is not None and batch.values[0].since is None:
                table.watch_starts[id_] = None
                table.open.clear()  # A later command must not join an earlier batch.
        elif kind is not URGENT:  # The member answers those one by one.
            table.open[kind] = batch
        was_lone, self._was_lone = (
            self._was_lone,
            others <= len(self._sent.polls) + len(self._sent.lock_waits),
        )
        self._queues.add(batch, at_once=was_lone and self._was_lone)
        if self._waiters.waiting:
            self._waiters.notify()
        return pending

    def submit_many(
        self, commands: list[Any], payloads: list[bytes], version: int, timeout: float, trace: bytes
    ) -> list[Pending[Any]]:
        """Queue the commands of one ``execute_many``, and return their futures.

        They are marked as one unit: if one of them cannot be sent and finally fails, the later ones fail too,
        because only a prefix of the commands may be applied. For the same reason they share one deadline.
        """
        self._table.open.clear()
        whole, started = next(self._table.ids) + BATCH_CALLS, self._loop.time()
        pairs = zip(commands, payloads, strict=True)
        parts = [
            self.submit(COMMAND, *each, version, timeout, trace, is_paced=True) for each in pairs
        ]
        self._table.open.clear()
        for batch in filter(
            None, map(self._table.unfinished.get, range(whole, next(self._table.ids), BATCH_CALLS))
        ):
            batch.whole = whole
            self._table.restart(batch, started)
        return parts

    def resume(self, read: Read, elapsed: float, reply: Reply | None) -> Pending[Any]:
        """Take over a query that a blocking caller first tried on its own thread, and return its future.

        That attempt began ``elapsed`` seconds ago. ``reply`` is the member's reply to it, if there was one.
        """
        kind, query, payload, version, timeout, with_index = astuple(read)
        if reply is None and not elapsed:
            return self.submit(kind, query, payload, version, timeout, with_index=with_index)
        pending: Pending[Any] = Pending(loop=self._loop)
        id_, started = next(self._table.ids), self._loop.time() - elapsed
        batch = CallBatch(id_, kind, [query], [payload], [pending], version, started, timeout)
        batch.with_index = with_index
        self._table.add(batch)
        if reply is None:
            self._queues.add(batch)
        else:
            self._receiver.on_reply(batch, reply)
        self._waiters.notify()
        return pending

    def admit(
        self, commands: Sequence[Any], payloads: Sequence[bytes], submit: Callable[[], Pending[Any]]
    ) -> Pending[Any]:
        """Run ``submit``, which queues these commands as one call, and return the call's future."""
        self._was_lone, size = False, size_of(payloads)
        if (
            self._table.calls + len(commands) > MAX_CALLS
            or self._table.call_bytes + size >= MAX_CALL_BYTES
        ):
            return self._exceed(COMMAND, commands, size, submit)
        return submit()

    def _exceed(
        self, kind: CallKind, values: Sequence[Any], size: int, submit: Callable[[], Pending[Any]]
    ) -> Pending[Any]:
        """Run ``submit`` for a call beyond the limits, unless it is one too many that nobody awaits."""
        trusted, count = self._trusted, len(values)
        awaited, abandoned = trusted.awaited, trusted.abandoned(size)
        calls, call_bytes = self._table.calls - awaited.count, self._table.call_bytes - awaited.size
        if calls < MAX_CALLS and call_bytes < MAX_CALL_BYTES:
            trusted.forgive()
        is_overdrawn = _is_overdrawn(abandoned)
        if trusted.may_trust() and not is_overdrawn:
            trusted.trust(pending := submit(), count, size)
            return pending
        if calls + count <= MAX_CALLS and call_bytes + size < MAX_CALL_BYTES:
            return submit()
        reason = (
            f"more than {MAX_CALLS} calls or {MAX_CALL_BYTES >> 20} MiB would be waiting in this client. The "
            "earlier calls go on, so repeat only this one. Await calls before making more, or use "
            "execute_each"
        )
        pending = Pending[Any](loop=self._loop)
        if kind is COMMAND:
            pending.set_exception(Offline(f"this call was not applied: {reason}", values))
        else:
            pending.set_exception(failure(kind, values[0], reason, is_in_doubt=False))
        return pending

    def has_lone_caller(self) -> bool:
        """Return True if the application makes one call at a time. Any thread may call this.

        That means that no call is unfinished now, and that none was when the last call was made. Requests
        that wait for events or locks are not counted.
        """
        return self._was_lone and self._table.calls <= len(self._sent.polls) + len(
            self._sent.lock_waits
        )


def _is_overdrawn(abandoned: Account) -> bool:
    return abandoned.count > OVERDRAFT * MAX_CALLS or abandoned.size > OVERDRAFT * MAX_CALL_BYTES
