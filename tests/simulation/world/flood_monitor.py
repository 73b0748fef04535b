"""Let commands cost time, observe the senders' windows, and scale limits down to a small flood."""

from dataclasses import fields
from typing import Any, Final

from mosaik._util import pace
from mosaik.groups import ConsensusConfig
from mosaik.machines import ApplyContext
from tests.simulation.world.context import RunContext
from tests.simulation.world.machine import RecordingMap

__all__ = ["flood_patches"]

#: The first window of a sender, in commands. Each run draws one.
_INITIAL_WINDOWS: Final = (8, 16, 128)


def flood_patches(context: RunContext) -> list[tuple[Any, str, Any]]:
    """Return the attributes to replace for a run with `Scenario.floods`."""
    apply, measure = RecordingMap.apply, pace.Pace.measure

    def charge_and_apply(this: RecordingMap, command: Any, at: ApplyContext) -> Any:
        context.charge_command()
        return apply(this, command, at)

    def measure_and_count(this: pace.Pace, *arguments: Any) -> None:
        before = this.limit
        measure(this, *arguments)
        context.ledger.counts["flood: window narrowed"] += this.limit < before

    def allow_any(name: str, value: int) -> int:
        """The lowest limit on memory that an application may set would hold a whole flood."""
        return value

    memory = next(each for each in fields(ConsensusConfig) if each.name == "max_pending_bytes")
    return [
        (memory, "metadata", {**memory.metadata, "check": allow_any}),
        (RecordingMap, "apply", charge_and_apply),
        (pace.Pace, "measure", measure_and_count),
        (pace, "_INITIAL", context.flood_rng.choice(_INITIAL_WINDOWS)),
    ]
