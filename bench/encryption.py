"""The cost of encryption at rest: a group whose members have a key, against one whose members have none."""

from __future__ import annotations

from functools import partial
from statistics import median
from typing import Final

from bench.alternation import alternate
from bench.groups.compare import measure, running
from bench.groups.on_mosaik import Mosaik
from bench.groups.system import Workload
from bench.report import table

__all__ = ["run"]

_WORKLOADS: Final = (
    Workload("put", 256),
    Workload("put", 256, 4096),
)


async def run(storage: str, *, runs: int, seconds: float) -> str:
    """Measure both groups in ``runs`` pairs for each workload, and return a table."""
    lines = [
        [
            f"{storage}, 256 puts in flight",
            "plain puts/s",
            "encrypted puts/s",
            "plain CPU µs per put",
            "encrypted CPU µs per put",
            "ratio",
        ]
    ]
    for workload in _WORKLOADS:
        plain, encrypted = Mosaik(storage), Mosaik(storage, encrypted=True)
        async with running(plain, 0.0), running(encrypted, 0.0):
            for system in plain, encrypted:  # The first run grows the state and the store.
                await measure(system, workload, min(seconds, 1.0))
            take_turn = partial(measure, workload=workload, seconds=seconds)
            measured = await alternate((plain, encrypted), take_turn, runs)
        rates = [[each.sample.rate for each in side] for side in measured]
        cpu = [
            median(1e6 * each.members_cpu / each.sample.completed for each in side)
            for side in measured
        ]
        ratio = median(on / off for off, on in zip(*rates, strict=True))
        lines.append(
            [
                f"values of {workload.value_size:,} bytes",
                *(f"{median(side):,.0f}" for side in rates),
                *(f"{side:.1f}" for side in cpu),
                f"{ratio:.3f}",
            ]
        )
    note = f"The ratio of the rates is the median of {runs} pairs of runs."
    return "\n\n".join([table(lines, labels=1), note])
