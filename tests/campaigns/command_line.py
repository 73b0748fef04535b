"""What the command lines of the long runs share."""

import asyncio
import json
import shutil
import sys
import tempfile
from collections.abc import Callable, Coroutine, Generator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from tests.storage.backends.sql.servers import KINDS, PrivateServer, ServerUnderTest, find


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


@contextmanager
def storage_of(backend: str, server: PrivateServer | None = None) -> Generator[str]:
    """Yield the nodes' storage URL for a backend, starting a database server if it needs one."""
    kind = KINDS.get(backend)
    if kind is None:
        yield backend
        return
    found = (server.url, server) if server else find(kind)
    with closing(ServerUnderTest(kind, *found)) as subject:
        yield subject.base + "&store={node}"
