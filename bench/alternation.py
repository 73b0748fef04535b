"""The order in which a benchmark measures the sides that it compares.

In each *round*, every side has one *turn*. Every other round is reversed, so that a drift in the machine's
speed favours no side.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence

__all__ = ["alternate", "in_turns"]


def in_turns[Side](sides: Sequence[Side], rounds: int) -> Iterator[tuple[int, Side]]:
    """Yield the number of the round, from 1, and the side whose turn it is."""
    for number in range(1, rounds + 1):
        for side in sides if number % 2 else reversed(sides):
            yield number, side


async def alternate[Side, Result](
    sides: Sequence[Side], take_turn: Callable[[Side], Awaitable[Result]], rounds: int
) -> list[list[Result]]:
    """Measure the sides `in_turns`. Return the results of each, in the order of ``sides``."""
    results: list[list[Result]] = [[] for _ in sides]
    for _, at in in_turns(range(len(sides)), rounds):
        results[at].append(await take_turn(sides[at]))
    return results
