"""Run three members with different code under kills and partitions, and print the counters as JSON."""

import argparse

from tests.processes.mixed_code.run import run
from tests.processes.support.campaign import print_counts


def main() -> None:
    """Run once, and keep the members' files if that fails."""
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    print_counts("mixed-code", lambda path: run(path, 60 * options.minutes, options.seed))


if __name__ == "__main__":
    main()
