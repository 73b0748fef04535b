"""Running the benchmark: all stores are open at once, and take short turns in a random order."""

import random
import time
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, contextmanager
from io import FileIO
from pathlib import Path
from tempfile import TemporaryDirectory

from mosaik._util.logging import get_logger
from mosaik._util.urls import mask_urls_in
from mosaik.admin.bench.results import MIN_TURNS, Comparison, Failure, Measurement, advise
from mosaik.admin.bench.scratch import PREFIX, HoldsData, ScratchStore
from mosaik.admin.bench.workload import FileWorkload, StoreWorkload, Workload
from mosaik.storage.contract import Capability
from mosaik.storage.registry import list_backends

_logger = get_logger("mosaik.admin")


def compare_stores(
    names: Mapping[str, str], directory: Path, seconds: float, report: Callable[[int], None]
) -> Comparison:
    """Benchmark a temporary store for each URL, and return the measurements.

    The baseline (``bare_file``) is a plain file that is written and synced directly. If a temporary store
    cannot be removed afterwards, a warning is logged.

    Args:
        names: The name to show for each URL. If it is empty, the installed file backends are measured.
        directory: The parent of the baseline's file, and of each store whose URL has no location.
        seconds: The time for all turns together.
        report: Called between turns with the whole seconds that have newly passed. It may raise to stop.

    Raises:
        ConfigError: A store holds data. No store was written.
        OSError: The baseline's file cannot be written.
    """
    with ExitStack() as stack:
        own = stack.enter_context(TemporaryDirectory(prefix=PREFIX, dir=directory))
        bare_file = FileWorkload(stack.enter_context(FileIO(Path(own, "file"), "x")))
        run = _Run(names or _file_backends(), bare_file)
        run.open_stores(stack, Path(own), files_only=not names)
        run.take_turns(seconds, report)
        stores = run.results()
        return Comparison(
            directory=str(directory.absolute()),
            bare_file=bare_file.result(),
            stores=stores,
            failures=run.failures,
            advice=advise(stores),
        )


class _Run:
    """The stores of one benchmark comparison, by URL.

    A store that fails drops out of the comparison, and the other stores continue.
    """

    def __init__(self, names: Mapping[str, str], bare_file: Workload) -> None:
        self.failures: list[Failure] = []
        self._names = names
        self._bare_file = bare_file
        self._workloads: dict[str, Workload] = {}

    def open_stores(self, stack: ExitStack, directory: Path, *, files_only: bool) -> None:
        prepared: dict[str, ScratchStore] = {}
        for url in self._names:
            with self._dropping_on_failure(url):
                scratch = ScratchStore(url)
                stack.callback(_remove, scratch)
                scratch.prepare(directory, files_only=files_only)
                prepared[url] = scratch
        for url, scratch in prepared.items():
            with self._dropping_on_failure(url):
                self._workloads[url] = StoreWorkload(self._names[url], scratch.open(), scratch.peer)

    def take_turns(self, seconds: float, report: Callable[[int], None]) -> None:
        turn_seconds = seconds / MIN_TURNS / (len(self._workloads) + 1)
        started = time.monotonic()
        reported = 0
        while True:
            self._bare_file.take_turn(turn_seconds)
            # A store's background work slows the next one, which must not always be the same.
            for url in random.sample([*self._workloads], len(self._workloads)):
                with self._dropping_on_failure(url):
                    self._workloads[url].take_turn(turn_seconds)
            elapsed = min(time.monotonic() - started, seconds)
            report(int(elapsed) - reported)
            reported = int(elapsed)
            if elapsed >= seconds or not self._workloads:
                return

    def results(self) -> list[Measurement]:
        results: list[Measurement] = []
        for url, workload in [*self._workloads.items()]:
            with self._dropping_on_failure(url):
                results.append(workload.result())
        return results

    @contextmanager
    def _dropping_on_failure(self, url: str) -> Generator[None]:
        try:
            yield
        except HoldsData:
            raise
        except Exception as error:  # noqa: BLE001  # A plugin may raise anything.
            self._workloads.pop(url, None)
            self.failures.append(Failure(self._names[url], _one_line(error)))


def _file_backends() -> dict[str, str]:
    """Return the backends that may store their data in local files.

    A backend that cannot be loaded is included, so that the benchmark reports the reason.
    """
    return {
        each.scheme: each.scheme
        for each in list_backends()
        if not (each.wraps or each.remote or each.delegates)
        and (each.problem or Capability.KILL_SAFE in each.declares)
    }


def _remove(scratch: ScratchStore) -> None:
    try:
        scratch.remove()
    except Exception as error:  # noqa: BLE001  # The results and the other stores still matter.
        message = "the temporary store %s was not removed completely; delete the rest by hand: %s"
        _logger.warning(message, scratch, _one_line(error))


def _one_line(error: Exception) -> str:
    return " ".join(mask_urls_in(str(error) or type(error).__name__).split())
