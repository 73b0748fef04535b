"""``make test-windows``: run the portable tests under Wine, and then a group of both systems.

Arguments go to Windows' pytest in place of the list in ``portable.txt``.
"""

import os
import subprocess
import sys

from tests.landing import ROOT
from tests.windows.wine import missing_programs, run_python, running_wine


def main(arguments: list[str]) -> int:
    if missing := missing_programs():
        sys.exit("\n".join(missing))
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    pytest = ["-m", "pytest", "-q", "-rfEs", "-m", "not slow"]
    with running_wine():
        if arguments:
            return run_python(*pytest, *arguments)
        # One test at a time. Each file operation passes through Wine's one server, so the nodes of two
        # tests would take longer to start than a `Cluster` waits.
        portable = run_python(*pytest, "@tests/windows/portable.txt")
        mixed = subprocess.call(
            [sys.executable, *pytest, "-s", "tests/windows/with_wine.py"], cwd=ROOT
        )
    return portable or mixed


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
