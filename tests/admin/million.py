"""A store with a million entries on each durable backend: opened, verified, and copied in a ring.

Database servers are included if ``MOSAIK_TEST_POSTGRES_URL`` and ``MOSAIK_TEST_MARIADB_URL`` name
them.

``python -m tests.admin.million DIRECTORY [LENGTH]`` runs it once.
"""

import os
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, closing, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from mosaik.admin.copy import copy_log, require_equal
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import open_storage
from mosaik.testing.storage import (
    PEER,
    BackendUnderTest,
    make_entries,
    make_hard_state,
    make_identity,
)
from tests.storage.backends import example_plugin
from tests.storage.stores import ROOT

__all__ = ["FILES", "LENGTH", "around", "open_once"]

LENGTH: Final = 1_000_000
#: The file backends. The ring ends on the first one again, with a store that must equal the
#: original.
FILES: Final = ("sqlite", "lmdb", "rocksdb", "file")
#: Milliseconds within which a store must open, regardless of its size.
BOUND: Final = 100.0
#: On a busy machine, this multiple of an empty store's open time is allowed. A full scan takes
#: longer.
_BUSY: Final = 3
#: Backends that are documented to read the whole store when they open.
READS_ALL: Final = frozenset({"file"})
_BATCH: Final = 1024
_TIMES: Final = 5
#: The payload size in bytes, as in the benchmark.
_SIZE: Final = 128


def around(directory: Path, length: int = LENGTH) -> Mapping[str, int]:
    """Write a long log, copy it through every backend and back to the first, and return counts.

    Raises:
        AssertionError: Verification stops early, or a store opens too slowly.
        StorageError: A copy differs from its source.
    """
    shutil.rmtree(directory, ignore_errors=True)
    with example_plugin.installed(), _subjects() as subjects:
        ring = [*subjects, FILES[0]]
        urls = [subjects[name].url(directory / f"{at}-{name}") for at, name in enumerate(ring)]
        took = _seconds(_fill, urls[0], length)
        _report(ring[0], f"{length:,} entries written in {took:.1f} s")
        slow: list[str] = []
        for before, name, url in zip(["", *urls], ring, urls, strict=False):
            if before:
                _report(name, f"copied in {_seconds(_copy, before, url):.1f} s")
            _verify(name, url, length)
            empty = subjects[name].url(directory / f"empty-{name}")
            if _opens_too_slowly(name, url, empty, length):
                slow.append(name)
        for one, other in [*pairwise(urls), (urls[0], urls[-1])]:
            _compare(one, other)
    _report("ring", "every copy is equal to its source, and the last to the first")
    assert not slow, f"too slow to open: {', '.join(slow)}"
    shutil.rmtree(directory)
    return {"entries": length * len(ring)}


@contextmanager
def _subjects() -> Generator[Mapping[str, BackendUnderTest]]:
    """Yield the backends that are available here, by name."""
    with ExitStack() as opened:
        servers: dict[str, BackendUnderTest] = {}
        for name in ("postgres", "mariadb"):
            if url := os.environ.get(f"MOSAIK_TEST_{name.upper()}_URL"):
                from tests.storage.backends.sql.servers import KINDS, ServerUnderTest

                servers[name] = subject = ServerUnderTest(KINDS[name], url)
                opened.callback(subject.close)
        yield {**{name: BackendUnderTest(f"{name}://{{dir}}/store") for name in FILES}, **servers}


def _fill(url: str, length: int) -> None:
    with closing(open_storage(url, peer=PEER)) as store:
        log = store.log(make_identity())
        term = 1
        while log.last_id.index < length:
            count = min(_BATCH, length - log.last_id.index)
            term += log.last_id.index % (_BATCH * 16) == 0
            run = make_entries(count, log.last_id, term=term, size=_SIZE)
            log.write(WriteBatch(hard_state=make_hard_state(log, term=term), entries=run))


def _copy(source: str, destination: str) -> None:
    with (
        closing(open_storage(source, peer=PEER)) as one,
        closing(open_storage(destination, peer=PEER)) as other,
    ):
        copy_log(one, other, make_identity())


def _compare(source: str, destination: str) -> None:
    with (
        closing(open_storage(source, peer=PEER)) as one,
        closing(open_storage(destination, peer=PEER)) as other,
    ):
        require_equal(one, other, make_identity())


def _verify(name: str, url: str, length: int) -> None:
    seen: list[int] = []
    with closing(open_storage(url, peer=PEER)) as store:
        log = store.log(make_identity())
        took = _seconds(store.verify, log, seen.append)
    assert seen == sorted(set(seen)), "the reported progress decreased"
    assert seen[-1] == length, "verification stopped before the end"
    _report(name, f"verified in {took:.1f} s, with {len(seen)} reports of progress")


# -- open time -------------------------------------------------------------------------------------


def _opens_too_slowly(name: str, url: str, empty: str, length: int) -> bool:
    """Return whether the median open time is too long, compared with an empty store of the same backend."""
    _open_in_process(empty, "close", 0)
    baseline = _median(lambda: _open_in_process(empty, "close", 0))
    closed = _median(lambda: _open_in_process(url, "close", length))
    _open_in_process(url, "kill", length)  # every later open follows a SIGKILL
    killed = _median(lambda: _open_in_process(url, "kill", length))
    _open_in_process(url, "close", length)
    bound = max(BOUND, _BUSY * baseline)
    slow = name not in READS_ALL and max(closed, killed) > bound
    _report(
        name,
        f"opens in {closed:.1f} ms, after SIGKILL in {killed:.1f} ms; an empty one in {baseline:.1f} ms"
        + f": more than {bound:.0f} ms" * slow,
    )
    return slow


def _median(measure: Callable[[], float]) -> float:
    return statistics.median(measure() for _ in range(_TIMES))


def _open_in_process(url: str, end: str, length: int) -> float:
    """Return the open time in a new process, in milliseconds and without the imports."""
    command = [sys.executable, "-m", "tests.admin.million", end, url, str(length)]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    done = subprocess.run(
        command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False, env=environment
    )
    assert done.returncode == (-signal.SIGKILL if end == "kill" else 0), done
    return float(done.stdout)


def open_once(end: str, url: str, length: int) -> None:
    """Open a store and print how long that took.

    Then close it, or, if ``end`` is ``kill``, die by SIGKILL after commits that cancel each other
    out.
    """
    warm = open_storage(f"{url}-warm", peer=PEER)  # so that every module is loaded
    warm.log(make_identity())
    warm.close()
    started = time.perf_counter()
    store = open_storage(url, peer=PEER)
    log = store.log(make_identity())
    last = log.get(log.last_id.index)
    took = time.perf_counter() - started
    assert log.last_id.index == length
    assert last is None or last.index == length
    print(took * 1000, flush=True)
    if end == "close":
        store.close()
        return
    for _ in range(64):  # fill the engine's write-ahead log with entries that are then truncated
        log.append(make_entries(_BATCH, log.last_id, term=log.last_id.term, size=_SIZE))
    log.truncate(length + 1)
    os.kill(os.getpid(), signal.SIGKILL)


def _seconds(work: Callable[..., None], *arguments: Any) -> float:
    started = time.perf_counter()
    work(*arguments)
    return time.perf_counter() - started


def _report(name: str, line: str) -> None:
    print(f"  {name}: {line}", flush=True)


def main(arguments: list[str]) -> None:
    if arguments[0] in {"close", "kill"}:
        end, url, length = arguments
        open_once(end, url, int(length))
    else:
        directory, *rest = arguments
        around(Path(directory).resolve(), *map(int, rest))


if __name__ == "__main__":
    main(sys.argv[1:])
