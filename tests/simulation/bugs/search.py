"""Find a seed that detects a planted bug, and record it so that the next search starts there.

A change to the runtime can change what every seed does. The search then takes longer, but still
succeeds. A test run with ``MOSAIK_RECORD_SEEDS=1`` records the seeds again.
"""

import fcntl
import json
import random
from dataclasses import replace
from pathlib import Path
from typing import Final

import pytest

from mosaik.errors import MosaikError
from mosaik.testing.linearizability import Undecided
from tests.simulation import Scenario, Simulation, Violation
from tests.simulation.bugs import BUGS, MIN_COMMANDS, SimulatedBug
from tests.simulation.runner import scenario_for_seed
from tests.simulation.scenario import with_keys, without_witnesses

__all__ = ["detecting_seed", "record_seed", "recorded_seeds", "scenario"]

#: The seed that last detected each bug, by name. A bug that is not listed starts at seed 0.
RECORDED_SEEDS: Final = Path(__file__).with_name("seeds.json")
#: The search gives up after this multiple of the seeds that a bug usually needs.
_MARGIN: Final = 3


def recorded_seeds() -> dict[str, int]:
    """Return the content of `RECORDED_SEEDS`."""
    with RECORDED_SEEDS.open() as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        seeds: dict[str, int] = json.load(file)
    return seeds


def record_seed(bug: SimulatedBug, seed: int) -> None:
    """Update `RECORDED_SEEDS`, which other test workers may be using too."""
    with RECORDED_SEEDS.open("r+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        seeds: dict[str, int] = {**json.load(file), bug.name: seed}
        kept = {each.name: seeds[each.name] for each in BUGS if seeds.get(each.name)}
        file.seek(0)
        file.truncate()
        file.write(json.dumps(kept, indent=2) + "\n")


def scenario(bug: SimulatedBug, seed: int) -> Scenario:
    """Return the scenario that a seed draws, with the changes that the bug asks for."""
    if bug.scenario is not None:
        return bug.scenario
    drawn = replace(
        scenario_for_seed(
            seed,
            quorum_loss=bug.quorum_loss,
            upgrades=bug.upgrades,
            coordination=bug.coordination,
            exceptions=bug.exceptions,
            machine=bug.machine,
            leases=bug.leases,
            witnesses=bug.witnesses,
        ),
        corrupt_tails=bug.corrupt_tails,
        floods=False,
        lists_all=False,
        lazy_snapshots=False,
    )
    if not bug.witnesses:
        drawn = without_witnesses(drawn)
    drawn = with_keys(drawn, random.Random(seed)) if bug.keys else replace(drawn, key_limit=0)
    if not bug.snapshots:
        drawn = replace(drawn, snapshot_entries=0)
    if not bug.faults and bug.clients is None:
        return drawn  # what `make simulate` runs, except for workers, floods and the reuse of keys
    return replace(
        drawn,
        faults={**drawn.faults, **bug.faults},
        clients=bug.clients or drawn.clients,
        min_commands=MIN_COMMANDS,
    )


def detecting_seed(bug: SimulatedBug) -> int | None:
    """Plant a bug and return a seed that detects it, or None. The recorded seed is tried first."""
    seeds = dict.fromkeys([recorded_seeds().get(bug.name, 0), *range(_MARGIN * bug.seeds)])
    with pytest.MonkeyPatch.context() as patch:
        bug.plant(patch)
        return next((seed for seed in seeds if _detects(bug, seed)), None)


def _detects(bug: SimulatedBug, seed: int) -> bool:
    """Return True if the seed violates an expected property. Other violations do not count."""
    try:
        Simulation(seed, scenario(bug, seed), ignored=bug.ignored).run()
    except Violation as violation:
        return violation.property in bug.detected_by
    except Undecided:
        pass  # too many outcomes are unknown, so this seed shows nothing
    except MosaikError:
        pass  # the bug fed invalid data to a replica before any check saw it
    return False
