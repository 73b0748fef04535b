"""Run three members with different code under kills and partitions, and print the counters as JSON."""

import argparse
import asyncio
import json
import shutil
import sys
import tempfile
from pathlib import Path

from tests.processes.mixed_code.run import run


def main() -> None:
    """Run once, and keep the members' files if that fails."""
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="mosaik-mixed-code-"))
    try:
        counts = asyncio.run(run(directory, 60 * options.minutes, options.seed))
    except BaseException:  # including Ctrl-C: keep the files for inspection
        print(f"the stores and logs are in {directory}", file=sys.stderr)
        raise
    shutil.rmtree(directory)
    print(json.dumps(counts, sort_keys=True))


if __name__ == "__main__":
    main()
