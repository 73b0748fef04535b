"""Awaitable conditions on the peers that are connected to a stream's producer or consumer."""

from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass, replace
from typing import Any, Final

from mosaik._util.logging import RateLimitedLog, get_logger
from mosaik.primitives.peer import PeerEntry
from mosaik.protocol.calls.results import Observable

Predicate = Callable[[PeerEntry], bool]

_quiet: Final = RateLimitedLog(get_logger("mosaik.streams"))


def satisfies(entry: PeerEntry, predicates: Iterable[Predicate]) -> bool:
    """Return True if all predicates accept a peer. A predicate that raises an exception refuses the peer."""
    try:
        return all(predicate(entry) for predicate in predicates)
    except Exception:  # noqa: BLE001 - user code: fail closed
        _quiet.warning("a predicate raised, so %s does not match", entry.label, exc_info=True)
        return False


@dataclass(frozen=True, repr=False)
class Subscribed:
    """The condition that enough matching peers are connected. Each method returns a new condition.

    Awaiting it returns as soon as it holds, and raises `StreamClosed` if the handle is closed first.
    """

    _peers: Observable[tuple[PeerEntry, ...]]
    _minimum: int = 1
    _predicates: tuple[Predicate, ...] = ()
    _is_negated: bool = False

    def minimum_of(self, count: int) -> Subscribed:
        """Return the same condition, but for at least ``count`` connected peers instead of one."""
        return replace(self, _minimum=count)

    def with_predicate(self, predicate: Predicate) -> Subscribed:
        """Return a condition that counts only the peers for whose `PeerEntry` ``predicate`` returns True."""
        return replace(self, _predicates=(*self._predicates, predicate))

    def unmet(self) -> Subscribed:
        """Return the opposite condition."""
        return replace(self, _is_negated=not self._is_negated)

    def is_condition_met(self) -> bool:
        """Return True if the condition holds now."""
        count = sum(satisfies(entry, self._predicates) for entry in self._peers.value)
        return (count >= self._minimum) != self._is_negated

    def __await__(self) -> Generator[Any]:
        yield from self._peers.until(lambda _: self.is_condition_met()).__await__()


class StreamWhen:
    """The conditions of a producer or consumer, as in ``await producer.when().subscribed()``."""

    def __init__(self, subscribed: Subscribed, online: Subscribed) -> None:
        self._subscribed, self._online = subscribed, online

    def online(self) -> Subscribed:
        """Wait until enough peers are connected, as the builder's ``online_when`` defines it.

        By default a producer needs one consumer, and a consumer is always online.
        """
        return self._online

    def offline(self) -> Subscribed:
        """Wait until the condition of `online` no longer holds, as when a producer loses its consumers."""
        return self._online.unmet()

    def subscribed(self) -> Subscribed:
        """Wait until a peer is connected. Refine the condition as in ``subscribed().minimum_of(2)``."""
        return self._subscribed

    def unsubscribed(self) -> Subscribed:
        """Wait until no peer is connected."""
        return self._subscribed.unmet()
