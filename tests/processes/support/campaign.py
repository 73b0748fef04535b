"""What the command lines of the long runs share."""

import asyncio
import json
import shutil
import sys
import tempfile
from collections.abc import Callable, Coroutine, Mapping
from pathlib import Path
from typing import Any


def print_counts(name: str, run: Callable[[Path], Coroutine[Any, Any, Mapping[str, int]]]) -> None:
    """Run in a temporary directory, and print the counters as JSON. Keep the files if that fails."""
    directory = Path(tempfile.mkdtemp(prefix=f"mosaik-{name}-"))
    try:
        counts = asyncio.run(run(directory))
    except BaseException:  # including Ctrl-C
        print(f"the stores and logs are in {directory}", file=sys.stderr)
        raise
    shutil.rmtree(directory)
    print(json.dumps(counts, sort_keys=True))
