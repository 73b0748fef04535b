"""Run the `mosaik` command as `python -m mosaik`."""

import sys

from mosaik.cli import main

if __name__ == "__main__":
    sys.exit(main())
