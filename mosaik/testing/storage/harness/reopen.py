"""Opening what is left of a store, over and over, in processes that may die of it."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotVerifiable
from mosaik.testing.storage.harness.crash_states import write_tree
from mosaik.testing.storage.harness.disk import FileTree
from mosaik.testing.storage.worker.client import WorkerDied, WorkerProcess, WorkerTimeout
from mosaik.testing.storage.workload import Observation

__all__ = ["Reopener", "read_tree"]

#: Seconds in which a small store is opened and read, or is taken to hang.
_READ_TIMEOUT: Final = 10.0
#: Bytes of a store that can be laid out again and again.
_MAX_STORE_BYTES: Final = 64 << 20


def read_tree(directory: Path) -> FileTree:
    """What lies in a directory: what a process leaves that is killed now.

    Raises:
        NotAttested: it is too much to be laid out again and again.
    """
    size = sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
    if size > _MAX_STORE_BYTES:
        raise NotVerifiable(
            f"a small store takes {size} bytes on the disk, too many to try it hundreds of times; give the "
            f"kit a URL with options that keep it small"
        )
    return {
        str(path.relative_to(directory)): path.read_bytes() if path.is_file() else None
        for path in sorted(directory.rglob("*"))
        if path.is_file() or path.is_dir()
    }


class Reopener:
    """Reads stores at one place, each time with other files there.

    A process reads several of them, as long as they open; the next one after any trouble has another.

    Args:
        seed: of the history that was written.
        limit: the last step of it that there can be.
        alone: every reading has a process of its own.
    """

    def __init__(
        self,
        context: RuleContext,
        directory: Path,
        seed: int | str,
        limit: int,
        *,
        isolated: bool = False,
    ) -> None:
        self._context = context
        self._directory = directory
        self._url = context.backend.url(directory)
        self._seed = seed
        self._limit = limit
        self._isolated = isolated
        self._worker: WorkerProcess | None = None

    def observe(self, tree: FileTree) -> Observation:
        """What the store holds if these are its files. It stays open if it could be opened."""
        self.close()
        write_tree(tree, self._directory)
        return self._read()

    def observe_after_kill(self) -> Observation:
        """What it holds if the process is killed now, and the store opened again."""
        tree = read_tree(self._directory)
        self.close()
        write_tree(tree, self._directory)
        return self._read()

    def reopen(self) -> Observation:
        """What it holds as it lies there."""
        self.close()
        return self._read()

    def close(self) -> None:
        """Closes the store."""
        if self._worker is not None and self._worker.request("close") != "closed":
            self._discard_worker()

    def _discard_worker(self) -> None:
        if self._worker is not None:
            self._worker.close()
        self._worker = None

    def _read(self) -> Observation:
        if self._worker is None:
            self._worker = self._context.start_worker()
        try:
            observation = self._worker.read(
                self._seed, self._limit, self._url, self._directory, timeout=_READ_TIMEOUT
            )
        except WorkerDied as error:
            observation = Observation("crashed", detail=str(error))
        except WorkerTimeout as error:
            observation = Observation("hung", detail=str(error))
        if self._isolated or observation.outcome not in {"state", "suspect"}:
            self._discard_worker()
        return observation
