"""Ship a continuous backup through faults, restore it, and print the counters as JSON. Needs rclone."""

import argparse
import logging

from tests.processes.backups.run import Sizes, run
from tests.processes.support.campaign import print_counts


def main() -> None:
    """Run once, and keep the members' files if that fails."""
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    for name, default in Sizes()._asdict().items():
        parser.add_argument(
            f"--{name}", type=int if isinstance(default, int) else float, default=default
        )
    parser.add_argument("--seed", type=int, default=0)
    options = vars(parser.parse_args())
    seed = options.pop("seed")
    logging.getLogger("mosaik.admin").setLevel(logging.ERROR)  # Each restore gives the same advice.
    print_counts("backups", lambda path: run(path, Sizes(**options), seed))


if __name__ == "__main__":
    main()
