"""A machine with a task and timers, and the spans of its process."""

import asyncio
import logging
from collections.abc import Iterable
from contextlib import AbstractContextManager

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from mosaik import Machine, Rejected, TaskRun, command, query, task
from mosaik.machines import Command

EXPORTER = InMemorySpanExporter()
#: A span's id and that of its parent, both with the trace id, and its name.
Row = tuple[str, str, str]


def new_provider() -> TracerProvider:
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(EXPORTER))
    return provider


def span(name: str) -> AbstractContextManager[trace.Span]:
    return trace.get_tracer("shop").start_as_current_span(name)


def finished() -> list[Row]:
    def id_of(context: trace.SpanContext | None) -> str:
        return f"{context.trace_id}/{context.span_id}" if context else ""

    return [(id_of(it.context), id_of(it.parent), it.name) for it in EXPORTER.get_finished_spans()]


def paths(rows: Iterable[Row]) -> set[str]:
    """Return the names from the root to each leaf."""
    spans = {id: (parent, name) for id, parent, name in rows}

    def path(id: str) -> str:
        parent, name = spans.get(id, ("", "?"))
        return f"{path(parent)} > {name}" if parent else name

    return {*map(path, spans.keys() - {parent for parent, _ in spans.values()})}


@task(timeout=300)
async def charge(run: TaskRun, first: str) -> Command[None]:
    if run.attempt == 1 and first == "hangs":
        await asyncio.Event().wait()
    if run.attempt == 1 and first == "fails":
        raise Rejected("declined")
    with span("bank"):
        return Shop.remind(0)


class Shop(Machine, name="shop", tasks=[charge]):
    ticks: int = 0

    @command
    def place(self, first: str) -> None:
        with span("price"):
            charge.enqueue(first)

    @command
    def remind(self, after: float, again: int = 0) -> None:
        self.schedule(Shop.tick(again), after=after, key="reminder")

    @command
    def tick(self, again: int = 0) -> int:
        self.ticks += 1
        if again:
            self.remind(0, again - 1)
        return self.ticks

    @command
    def fail(self, is_bug: bool) -> None:
        logging.getLogger("shop").warning("about to fail")
        raise KeyError("private") if is_bug else Rejected("private")

    @query
    def spans(self) -> list[Row]:
        return finished()


def traced_shop() -> Shop:
    trace.set_tracer_provider(new_provider())
    return Shop()
