"""Run the faults, and print the counters as JSON."""

import argparse

from tests.processes.leases.member import BUGS
from tests.processes.leases.run import run
from tests.processes.support.campaign import print_counts

if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m tests.processes.leases", description=__doc__)
    parser.add_argument("--faults", type=int, default=25)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--bug", choices=BUGS, default="")
    options = parser.parse_args()
    print_counts("leases", lambda at: run(at, options.faults, options.seed, options.bug))
