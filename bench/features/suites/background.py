"""Timers, tasks and events."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Callable
from functools import partial
from typing import Any, Final

import msgspec

from bench.features.member import one_member
from bench.features.orders import Order, new_orders
from bench.features.row import Row, Rows, same
from mosaik import Machine, TaskRun, command, query, task
from mosaik.coordination import watch
from mosaik.web import server_sent_events

_JOBS: Final = 500
_EVENTS: Final = 2000
_finished: Final[set[int]] = set()


@task
async def notify(run: TaskRun, number: int) -> None:
    _finished.add(number)


@task
def notify_on_thread(run: TaskRun, number: int) -> None:
    _finished.add(number)


class Jobs(Machine, name="jobs", tasks=[notify, notify_on_thread], events=[Order]):
    done: int = 0

    @command
    def finish(self, number: int) -> None:
        self.done += 1
        _finished.add(number)

    @command
    def start(self, kind: str) -> None:
        for number in range(_JOBS):
            if kind == "timers":
                self.schedule(Jobs.finish(number), after=0, key=str(number))
            else:
                (notify if kind == "tasks" else notify_on_thread).enqueue(number)

    @command
    def announce(self) -> None:
        for order in new_orders(_EVENTS):
            self.emit(f"orders/{order.id}", order)

    @query
    def revision(self) -> int:
        return self.event_revision


async def _until(is_last: Callable[[Any], bool], items: AsyncIterable[Any]) -> list[Any]:
    found: list[Any] = []
    async for item in items:
        found.append(item)
        if is_last(item):
            break
    return found


def _has_values(events: list[Any], orders: list[Order]) -> bool:
    return same([event.value for event in events], orders)


def _has_all_records(*texts: object) -> bool:
    return all(str(each).count('"cents"') == _EVENTS for each in texts)


async def rows() -> Rows:
    async with one_member(Jobs()) as group:

        async def run_all(kind: str) -> object:
            _finished.clear()
            await group.execute(Jobs.start(kind))
            async with asyncio.timeout(120):
                while len(_finished) < _JOBS:
                    await asyncio.sleep(0.02)
            await asyncio.sleep(0.02)  # The ends of the last tasks are committed meanwhile.
            return len(_finished)

        async def commands() -> object:
            _finished.clear()
            await asyncio.gather(*(group.execute(Jobs.finish(n)) for n in range(_JOBS)))
            return len(_finished)

        for kind in "timers", "tasks", "thread-tasks":
            yield Row(f"{_JOBS}-{kind}", partial(run_all, kind), commands, "as many commands")

        since = await group.query(Jobs.revision())
        await group.execute(Jobs.announce())
        watched = partial(watch, group, "orders/", type=Order, since=since)
        cells = [*map(msgspec.msgpack.encode, new_orders(_EVENTS))]
        decode, last = msgspec.msgpack.Decoder(Order).decode, _EVENTS - 1

        async def decoded() -> AsyncGenerator[Order]:
            for cell in cells:
                yield decode(cell)

        async def as_text() -> AsyncGenerator[bytes]:
            async for it in decoded():
                event = {"key": f"orders/{it.id}", "value": it}
                yield b"id: %d\ndata: %b\n\n" % (it.id, msgspec.json.encode(event))

        def has_last(chunk: object) -> bool:
            return f"orders/{last}" in str(chunk)

        yield Row(
            f"watch-{_EVENTS}-events",
            lambda: _until(lambda event: event.value.id == last, watched()),
            lambda: _until(lambda order: order.id == last, decoded()),
            "msgspec",
            _has_values,
        )
        yield Row(
            f"browser-{_EVENTS}-events",
            lambda: _until(has_last, server_sent_events(watched(), None)),
            lambda: _until(has_last, as_text()),
            "msgspec",
            _has_all_records,
        )
