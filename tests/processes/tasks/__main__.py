"""Run tasks on three members under kills, pauses and partitions, and print the counters as JSON."""

import argparse
import os

from tests.processes.support.campaign import print_counts
from tests.processes.tasks import bugs
from tests.processes.tasks.run import MACHINE, run


def main() -> None:
    """Run once, and keep the members' files if that fails."""
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--bug", choices=bugs.BUGS, help="plant a bug, which must fail the run")
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    machine = MACHINE
    if options.bug:
        os.environ[bugs.VARIABLE] = options.bug
        machine = f"{bugs.__name__}:{bugs.broken_outbox.__name__}"
    print_counts("tasks", lambda path: run(path, 60 * options.minutes, options.seed, machine))


if __name__ == "__main__":
    main()
