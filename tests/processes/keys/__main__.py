"""Send keys through kills, a damaged page, a snapshot transfer and a purge, and print counters."""

import argparse

from tests.processes.keys.run import run
from tests.processes.support.campaign import print_counts


def main() -> None:
    """Run once, and keep the members' files if that fails."""
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="at least 40000")
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    print_counts("keys", lambda path: run(path, options.keys, options.seed))


if __name__ == "__main__":
    main()
