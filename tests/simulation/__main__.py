"""Run the simulator; see `make simulate ARGS=--help`."""

import sys

from tests.simulation.cli import main

if __name__ == "__main__":
    sys.exit(main())
