"""The data directory's record of the oldest generation of a group's key that is still valid (`KeyFloor`).

Each rotation of the key makes a new generation. The record is an empty directory named after the oldest valid
generation. The highest name counts, so that generation never decreases.
"""

import os
from pathlib import Path
from typing import Final

from mosaik._system.fs import make_directory
from mosaik.errors import StorageUnavailable
from mosaik.primitives.ids import FAMILY_SIZE


class KeyFloor:
    """Reads and raises the number of the oldest valid generation of one group's key.

    Its methods block, and raise `StorageUnavailable`.
    """

    def __init__(self, data_dir: Path, group: bytes) -> None:
        # The family outlasts a change of the group's parameters.
        self.path: Final = data_dir / "retired-keys" / group[-FAMILY_SIZE:].hex()

    def read(self) -> int:
        try:
            names = os.listdir(self.path)
        except FileNotFoundError:
            return 0
        except OSError as error:
            raise self._failure(error) from error
        return max((int(name) for name in names if name.isdecimal()), default=0)

    def raise_to(self, floor: int) -> None:
        try:
            make_directory(self.path / str(floor))
        except OSError as error:
            raise self._failure(error) from error

    def _failure(self, error: OSError) -> StorageUnavailable:
        return StorageUnavailable(
            f"the record of retired group keys, {self.path}, is inaccessible: {error.strerror}; the "
            "node needs a writable data directory with free space"
        )
