"""The tables of ``docs/reference/simulator.md``; ``python -m tests.testing.simulation.page`` prints them."""

from __future__ import annotations

import inspect
from collections.abc import Iterator

from mosaik.testing.simulation import FAULTS
from tests.testing.simulation.bugs import BUGS, Bug

__all__ = ["bugs", "faults"]


def bugs() -> Iterator[str]:
    """The planted bugs, each with the rules of which one must notice it."""
    yield "| planted bug | found by one of | within seeds | the test adds to each seed |"
    yield "|---|---|---|---|"
    for bug in BUGS:
        rules = ", ".join(sorted(rule.value for rule in bug.finds))
        meaning = (inspect.getdoc(bug.plant) or "").partition("\n")[0]
        words = f"{bug.name}: {meaning}" if meaning else bug.name
        yield f"| {words} | {rules} | {bug.seeds} | {_added(bug)} |"


def _added(bug: Bug) -> str:
    """What makes its seeds others than those that ``mosaik simulate`` runs."""
    added = [f"{name} every {mean:g} s" for name, mean in bug.faults.items()]
    if bug.clients is not None:
        added.append(f"{bug.clients} clients")
    if bug.quorum_loss:
        added.append(
            "`--quorum-loss`, by rot" if bug.corrupt_tails else "`--quorum-loss`, by lost disks"
        )
    if len(bug.ignoring) > 3:
        added.append("no other rule looks")
    else:
        added += [f"without {rule.value}" for rule in sorted(bug.ignoring)]
    return ", ".join(added) or "nothing"


def faults() -> Iterator[str]:
    """The faults with the mean time between two of a kind."""
    yield "| fault | every so many virtual seconds |"
    yield "|---|---|"
    for name, mean in FAULTS.items():
        yield f"| {name} | {mean / 2:g} to {mean * 2:g} |"


if __name__ == "__main__":
    print("\n".join([*faults(), "", *bugs()]))
