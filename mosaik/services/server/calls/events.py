"""A client's requests that wait for events: its watches, and its waits for locks."""

import asyncio
from functools import partial
from itertools import repeat
from typing import Final

from mosaik.errors import MosaikError
from mosaik.primitives.access import Caller
from mosaik.protocol.clients.wire import (
    Kind,
    Outcome,
    event_page_codec,
    event_request_codec,
    parts_codec,
)
from mosaik.replica.apply.watchers import Part
from mosaik.services.server.admission import authorize
from mosaik.services.server.calls.outbox import MAX_BACKLOG, Outbox
from mosaik.services.server.calls.served import ServedGroup
from mosaik.services.server.calls.steps import Steps
from mosaik.state_machine.protocol.events import EventPage


class ClientEvents:
    """Runs a task for each of one client's requests for events, and sends what the tasks find.

    Attributes:
        polls: The task of each request, or None until its first step has run.
        lock_waits: The ids of the requests that wait for locks. The connection adds them before it admits
            the requests, because they have an allowance of their own.
    """

    def __init__(
        self, group: ServedGroup, caller: Caller | None, steps: Steps, outbox: Outbox
    ) -> None:
        self._group = group
        self._host = group.running.host
        self._caller = caller
        self._steps = steps
        self._outbox = outbox
        self.polls: Final[dict[int, asyncio.Task[EventPage] | None]] = {}
        self.lock_waits: Final[set[int]] = set()
        #: The parts that wait for `_send_parts`, the ids of their calls, and their size.
        self._pushed: list[EventPage] = []
        self._pushed_ids: list[int] = []
        self._pushed_bytes = 0

    @property
    def watches(self) -> int:
        """The number of the client's requests that wait for events, not counting waits for locks."""
        return max(0, len(self.polls) - len(self.lock_waits))

    def add(self, ids: list[int], payloads: list[bytes], kind: Kind) -> None:
        """Queue the start of requests for events."""
        self.polls.update(dict.fromkeys(ids))
        self._steps.add_each(self._start_poll, ids, payloads, repeat(kind))

    def cancel(self, ids: list[int]) -> None:
        for id_ in ids:
            if (task := self.polls.pop(id_, None)) is not None:
                task.cancel()

    def _start_poll(self, id_: int, payload: bytes, kind: Kind) -> None:
        async def poll() -> EventPage:
            wanted = event_request_codec.decode(payload)
            authorize(self._group.running, self._caller, wanted, is_command=False)
            push = partial(self._push, id_) if kind is Kind.FOLLOW else None
            return await self._host.watchers.read(wanted, push)

        task = asyncio.get_running_loop().create_task(poll(), name="mosaik client events")
        self._steps.add_when_done(task, partial(self._finish_poll, id_))
        if id_ in self.polls:
            self.polls[id_] = task
        else:
            task.cancel()

    def _push(self, id_: int, part: Part) -> bool:
        """Queue new events for the client's watch ``id_``. Return False if too many are queued already.

        They are not sent at once, because the connection must have room and the credential must be checked.
        """
        if self._pushed_bytes >= MAX_BACKLOG:
            return False
        if not self._pushed:
            self._steps.append((self._send_parts, ()))
            self._steps.schedule()
        self._pushed.append(part.page)
        self._pushed_ids.append(id_)
        self._pushed_bytes += part.size
        return True

    def _send_parts(self) -> None:
        ids, data = self._pushed_ids, parts_codec.encode(self._pushed)
        self._pushed, self._pushed_ids, self._pushed_bytes = [], [], 0
        self._outbox.reply_in_part(ids, data, self._host.applier.applied)

    def _finish_poll(self, id_: int, task: asyncio.Task[EventPage]) -> None:
        self.polls.pop(id_, None)
        self.lock_waits.discard(id_)
        if task.cancelled():
            self._outbox.reply(id_, Outcome.NOT_SERVED)
            return
        try:
            data = event_page_codec.encode(task.result())
        except MosaikError as error:
            self._outbox.fail(id_, error, self._host.applier.applied)
        else:
            self._outbox.reply(id_, Outcome.RESULT, data, self._host.applier.applied)

    def release(self) -> None:
        """Cancel the tasks, because the link has closed."""
        for task in filter(None, self.polls.values()):
            task.cancel()
