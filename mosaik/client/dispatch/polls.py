"""A client's requests for events, of which a member accepts only so many at once."""

import msgspec

from mosaik.client.dispatch.calls import EVENTS, CallBatch
from mosaik.client.dispatch.table import CallTable
from mosaik.client.dispatch.unanswered import Unanswered
from mosaik.errors import ConfigError
from mosaik.protocol.clients.wire import (
    MAX_LOCK_WAITS,
    Kind,
    Request,
    event_request_codec,
    max_watches,
)
from mosaik.state_machine.protocol.events import INTERNAL


def must_wait_for_room(table: CallTable, max_requests: int) -> bool:
    """Return True if the limit of watches is reached, but one of them only reads its first revision.

    That request ends at once. So a program may create more watches than it may await at the same time.
    """
    polls = table.sent.polls
    return len(polls) >= max_watches(max_requests) and not polls.isdisjoint(table.watch_starts)


def poll_request(
    table: CallTable, batch: CallBatch, max_requests: int, now: float
) -> Request | None:
    """Return the request for events of a batch, or None after failing one that exceeds a limit."""
    (wanted,) = batch.values
    max_polls = max_watches(max_requests)
    is_lock = wanted.key.startswith(INTERNAL) and not wanted.prefix
    polls = table.sent.lock_waits if is_lock else table.sent.polls
    if not is_lock and len(polls) >= max_polls:
        _cancel_idle_watches(table.sent)
    if len(polls) >= (MAX_LOCK_WAITS if is_lock else max_polls):
        error = ConfigError(
            f"a client may wait for {MAX_LOCK_WAITS} locks at once; use more clients"
            if is_lock
            else f"a client may have {max_polls} watches at once; watch a prefix instead, or "
            "raise [clients] max_requests on the members"
        )
        table.fail(batch, error)
        return None
    polls.add(batch.id)
    wait = max(0.0, wanted.wait - (now - batch.started))
    payload = event_request_codec.encode(msgspec.structs.replace(wanted, wait=wait))
    kind = EVENTS if batch.follower is None else Kind.FOLLOW
    return Request(batch.id, Kind.LOCK_WAIT if is_lock else kind, [payload])


def _cancel_idle_watches(sent: Unanswered) -> None:
    """Cancel the requests of watches that no caller is awaiting, to make room for other watches.

    A cancelled watch sends a new request when it is next read.
    """
    for batch in [sent.batches[id_] for id_ in sorted(sent.polls)]:
        if batch.follower is not None and not batch.follower.is_awaited():
            batch.futures[0].cancel()
        if batch.futures[0].done():
            sent.polls.remove(batch.id)
