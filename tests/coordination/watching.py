"""Reads events from a watch."""

from typing import TypeVar

from mosaik.coordination import Event, Watch

V = TypeVar("V")


async def take(events: Watch[V], count: int) -> list[Event[V]]:
    return [await anext(events) for _ in range(count)]
