"""Tells the member about the sent requests that no caller wants any more.

A query whose caller has given up may be waiting behind slow ones, and would still be run.
"""

import asyncio
from math import inf
from typing import Final

from mosaik.client.dispatch.calls import STRONG_QUERY, WEAK_QUERY, CallBatch
from mosaik.client.dispatch.queues import Queues
from mosaik.client.dispatch.table import CallTable
from mosaik.protocol.clients.wire import Kind, Request

#: The least seconds between cancellations of queries. A member limits the frames that have no effect.
_CANCEL_INTERVAL: Final = 0.1


class Cancels:
    """``unsent`` has the cancellations for the next frames."""

    def __init__(self, table: CallTable, queues: Queues) -> None:
        self.unsent: list[Request] = []
        self._table, self._sent, self._queues = table, table.sent, queues
        self._loop = asyncio.get_running_loop()
        self._cancel_from = -inf

    def cancel_poll(self, batch: CallBatch, _: object) -> None:
        """Finish a request for events whose future is done."""
        self._table.finish(batch)
        if batch.id in self._table.watch_starts:
            del self._table.watch_starts[batch.id]
            self._queues.flush_soon()
        if batch.id in self._sent.batches:
            self.unsent.append(Request(batch.id, Kind.CANCEL, [b""]))
            self._queues.flush_soon()

    def cancel_abandoned(self) -> None:
        """Ask the member not to run the sent queries that have timed out or were cancelled.

        Call it periodically. A member ignores the request while the query waits for Raft's read index.
        """
        now = self._loop.time()
        if self.unsent or now < self._cancel_from:
            return
        self._cancel_from = now + _CANCEL_INTERVAL
        for batch in self._sent.batches.values():
            if batch.kind is STRONG_QUERY or batch.kind is WEAK_QUERY:
                ids = (id_ for id_, each in enumerate(batch.futures, batch.id) if each.done())
                self.unsent += (Request(id_, Kind.CANCEL, [b""]) for id_ in ids)
        if self.unsent:
            self._queues.flush_soon()
