"""Record a detecting seed for each planted bug whose name contains the argument, or for all."""

from __future__ import annotations

import json
import logging
import sys
import time

from tests.testing.simulation.bugs import BUGS
from tests.testing.simulation.bugs.search import RECORDED_SEEDS, detecting_seed, recorded_seeds


def main(part_of_name: str = "") -> int:
    """Update the file after each bug. Return 1 if a bug was not detected."""
    logging.disable()  # the simulated nodes report every fault
    missed = False
    for bug in (each for each in BUGS if part_of_name in each.name):
        started = time.process_time()
        seed = detecting_seed(bug)
        result = "not detected" if seed is None else f"seed {seed}"
        print(f"{time.process_time() - started:5.1f} s  {bug.name}: {result}", flush=True)
        missed |= seed is None
        seeds = {**recorded_seeds(), bug.name: seed}
        kept = {each.name: seeds[each.name] for each in BUGS if seeds.get(each.name)}
        RECORDED_SEEDS.write_text(json.dumps(kept, indent=2) + "\n")
    return int(missed)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
