"""The directory in which a simulated host's member publishes its term for the workers."""

import errno
from collections.abc import Callable
from typing import Final

from tests.simulation.world.disk import SimDisk

__all__ = ["SimWitnessFiles"]


class _File:
    """An inode. It outlives its name and its writer."""

    def __init__(self, content: bytes) -> None:
        self._content: Final = content
        self._is_locked = True

    def read(self) -> bytes:
        return self._content

    def is_locked(self) -> bool:
        return self._is_locked

    def unlock(self) -> None:
        self._is_locked = False


class SimWitnessFiles:
    """The `WitnessFiles` of one host. Nothing can be published while `disk` is full."""

    def __init__(self, disk: SimDisk) -> None:
        self._disk: Final = disk
        self._named: Final[dict[str, _File]] = {}
        self._of_process: Final[list[_File]] = []

    def publish(self, name: str, content: bytes) -> Callable[[], None]:
        if self._disk.full:
            raise OSError(errno.ENOSPC, "No space left on device")
        file = self._named[name] = _File(content)
        self._of_process.append(file)

        def withdraw() -> None:
            if (
                file.is_locked()
            ):  # The cleanup code of a crashed process runs too, and must do nothing.
                file.unlock()
                self._named.pop(name, None)

        return withdraw

    def open(self, name: str) -> _File:
        if name not in self._named:
            raise FileNotFoundError(name)
        return self._named[name]

    def on_crashed(self) -> None:
        """Release the locks of the member's process, as the kernel does. The contents stay."""
        while self._of_process:
            self._of_process.pop().unlock()
