"""Run the faults, and print the counters as JSON."""

import argparse

from tests.processes.support.campaign import print_counts
from tests.processes.witnesses.bugs import BUGS
from tests.processes.witnesses.run import FAULTS, run

if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--faults", type=int, default=25)
    parser.add_argument("--only", choices=FAULTS, action="append", help="a kind of fault to inject")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--bug", choices=BUGS, default="")
    options = parser.parse_args()
    kinds = options.only or FAULTS
    print_counts("witnesses", lambda at: run(at, options.faults, kinds, options.seed, options.bug))
