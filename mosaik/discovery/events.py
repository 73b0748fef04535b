"""Peer events, and their delivery to callbacks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Generic, TypeVar

import msgspec

from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import PeerEntry


class PeerDiscovered(msgspec.Struct, frozen=True):
    """A peer was added to the catalog."""

    entry: PeerEntry


class PeerUpdated(msgspec.Struct, frozen=True):
    """A known peer changed or renewed its entry."""

    entry: PeerEntry


class PeerDeparted(msgspec.Struct, frozen=True):
    """A peer was removed from the catalog: it departed, its entry expired, or it was evicted."""

    peer: PeerId


PeerEvent = PeerDiscovered | PeerUpdated | PeerDeparted

T = TypeVar("T")


class Subscribers(Generic[T]):
    """A list of callbacks, which are called in order of subscription."""

    def __init__(self) -> None:
        self._callbacks: dict[object, Callable[[T], None]] = {}

    def add(self, callback: Callable[[T], None]) -> Callable[[], None]:
        """Subscribe a callback. Return a function that unsubscribes."""
        token = object()
        self._callbacks[token] = callback

        def cancel() -> None:
            self._callbacks.pop(token, None)

        return cancel

    def publish(self, event: T) -> None:
        """Call every callback. An exception is reported to the event loop and does not affect the others."""
        for callback in list(self._callbacks.values()):
            try:
                callback(event)
            except Exception as error:  # noqa: BLE001 - reported to the event loop
                asyncio.get_running_loop().call_exception_handler(
                    {"message": "a subscriber of discovery raised", "exception": error}
                )
