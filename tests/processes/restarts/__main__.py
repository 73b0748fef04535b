"""Run the restarts, and print the counters as JSON."""

import argparse

from tests.processes.restarts.member import JOINS
from tests.processes.restarts.run import run
from tests.processes.support.campaign import print_counts

if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m tests.processes.restarts", description=__doc__)
    parser.add_argument("join", choices=JOINS)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    print_counts("restarts", lambda at: run(at, options.join, options.seed))
