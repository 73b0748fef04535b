"""The cost of encryption at rest: a group whose members have a key, against one whose members have none."""

from __future__ import annotations

from statistics import median
from typing import Final

from bench.groups.compare import Measurement, measure, running
from bench.groups.on_mosaik import Mosaik
from bench.groups.system import Workload

__all__ = ["run"]

_WORKLOADS: Final = (
    Workload("put", 256),
    Workload("put", 256, 4096),
)


async def run(storage: str, *, runs: int, seconds: float) -> str:
    """Measure both groups in ``runs`` pairs for each workload, and return a table."""
    lines = [
        f"| {storage}, 256 puts in flight | plain puts/s | encrypted puts/s | plain CPU µs per put "
        "| encrypted CPU µs per put | ratio |",
        "|---|--:|--:|--:|--:|--:|",
    ]
    for workload in _WORKLOADS:
        plain, encrypted = Mosaik(storage), Mosaik(storage, encrypted=True)
        measured: dict[Mosaik, list[Measurement]] = {plain: [], encrypted: []}
        async with running(plain, 0.0), running(encrypted, 0.0):
            for system in measured:  # The first run grows the state and the store.
                await measure(system, workload, min(seconds, 1.0))
            for number in range(runs):
                # The order alternates, so that a drift of the machine favours neither side.
                for system in (plain, encrypted) if number % 2 else (encrypted, plain):
                    measured[system].append(await measure(system, workload, seconds))
        rates = [[each.sample.rate for each in side] for side in measured.values()]
        cpu = [
            median(1e6 * each.members_cpu / each.sample.completed for each in side)
            for side in measured.values()
        ]
        ratio = median(on / off for off, on in zip(*rates, strict=True))
        lines.append(
            f"| values of {workload.value_size:,} bytes | {median(rates[0]):,.0f} "
            f"| {median(rates[1]):,.0f} | {cpu[0]:.1f} | {cpu[1]:.1f} | {ratio:.3f} |"
        )
    return "\n".join([*lines, "", f"The ratio of the rates is the median of {runs} pairs of runs."])
