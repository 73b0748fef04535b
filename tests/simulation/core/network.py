"""A network that drops, delays, duplicates and reorders messages, and can be partitioned."""

import random
from dataclasses import dataclass

__all__ = ["RELIABLE", "LinkQuality", "SimNetwork"]


@dataclass(frozen=True)
class LinkQuality:
    """The latency and the error rates of all links.

    Attributes:
        loss: Fraction of messages that are dropped.
        duplicate: Fraction of messages that arrive twice.
        slow: Fraction of messages that are delayed by up to `slow_seconds`, and so reordered.
        seconds: Minimum and maximum normal delay.
    """

    loss: float = 0.0
    duplicate: float = 0.0
    slow: float = 0.0
    slow_seconds: float = 1.0
    seconds: tuple[float, float] = (0.001, 0.01)


RELIABLE = LinkQuality()


class SimNetwork:
    """The delivery decisions for all messages. Each direction of a link can be blocked separately.

    Attributes:
        cut: The blocked `(sender, receiver)` pairs. The two ends may still consider themselves
            bonded.
    """

    def __init__(self, quality: LinkQuality, rng: random.Random) -> None:
        self.quality = quality
        self.rng = rng
        self.cut: set[tuple[bytes, bytes]] = set()

    def heal(self) -> None:
        """Heal all partitions and make the links reliable."""
        self.quality = RELIABLE
        self.cut.clear()

    def is_connected(self, a: bytes, b: bytes) -> bool:
        """Return whether both directions between two peers are open."""
        return (a, b) not in self.cut and (b, a) not in self.cut

    def isolate(self, inside: set[bytes], outside: set[bytes]) -> list[tuple[bytes, bytes]]:
        """Block both directions between two sets of peers. Return the pairs to pass to `repair`."""
        pairs = [(a, b) for a in sorted(inside) for b in sorted(outside)]
        cut = pairs + [(b, a) for a, b in pairs]
        self.cut.update(cut)
        return cut

    def repair(self, cut: list[tuple[bytes, bytes]]) -> None:
        """Unblock the given pairs."""
        self.cut.difference_update(cut)

    def delays(self, sender: bytes, receiver: bytes) -> tuple[float, ...]:
        """Return the delay in seconds of each copy of a message. A lost message has no copies."""
        if (sender, receiver) in self.cut:
            return ()
        quality, roll = self.quality, self.rng.random
        low, high = quality.seconds
        if quality is RELIABLE:
            return (low + (high - low) * roll(),)
        if roll() < quality.loss:
            return ()
        delay = low + (high - low) * roll()
        if roll() < quality.slow:
            delay += roll() * quality.slow_seconds
        if roll() < quality.duplicate:
            return (delay, delay + roll() * quality.slow_seconds)
        return (delay,)
