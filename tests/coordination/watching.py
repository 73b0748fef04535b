"""Reads events from a watch."""

from mosaik.coordination import Event, Watch


async def take[V](events: Watch[V], count: int) -> list[Event[V]]:
    return [await anext(events) for _ in range(count)]
