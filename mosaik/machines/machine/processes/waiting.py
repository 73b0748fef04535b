"""`WaitingFunctions`: tasks that the leader holds back, because a code file on disk has changed."""

import asyncio
from collections.abc import Callable
from typing import Final

from mosaik._util.code_files import CodeFiles
from mosaik._util.loops import run_in_thread

#: Seconds between two looks at the files.
_INTERVAL: Final = 1.0


class WaitingFunctions:
    """The task functions that must not start, because a code file that they need has changed on disk.

    It watches those files, and calls ``on_resumed`` when one of them is restored.

    Attributes:
        paths: The path of the changed file, by the name of the task function.
    """

    def __init__(self, files: CodeFiles | None, on_resumed: Callable[[], None]) -> None:
        self.paths: Final[dict[str, str]] = {}
        self._files: Final = files
        self._on_resumed: Final = on_resumed
        self._watching: asyncio.Task[None] | None = None
        if files is not None:
            # Read the code files now. A deploy may replace them before the first run.
            self._reading = asyncio.create_task(run_in_thread(files.release), name="mosaik release")

    def add(self, name: str, path: str) -> None:
        self.paths[name] = path
        if self._watching is None or self._watching.done():
            self._watching = asyncio.create_task(self._watch(), name="mosaik release")

    def clear(self) -> None:
        self.paths.clear()
        if self._watching is not None:
            self._watching.cancel()
            self._watching = None

    async def _watch(self) -> None:
        while self.paths:
            await asyncio.sleep(_INTERVAL)
            matching = await run_in_thread(self._matching, {*self.paths.values()})
            for name in [name for name, path in self.paths.items() if path in matching]:
                del self.paths[name]
                self._on_resumed()

    def _matching(self, paths: set[str]) -> set[str]:
        assert self._files is not None
        return set(filter(self._files.release().has, paths))
