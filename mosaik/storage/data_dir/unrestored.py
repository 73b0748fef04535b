"""The data directory's record of the groups that a backed-up node had, but whose logs were not restored.

Each is an empty directory in ``unrestored``, with the group's id as its name. While it exists, the node
creates no empty log for that group. Everything here blocks.
"""

import os
import re
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from shlex import quote
from typing import Final

from mosaik._system.fs import exists, make_directory
from mosaik.encoding.digest import short
from mosaik.errors import StorageUnavailable, UnexpectedStore
from mosaik.primitives.ids import FAMILY_SIZE
from mosaik.storage.data_dir.manifest import Manifest


class Unrestored:
    """The set of groups whose logs still await a restore. Its methods raise `StorageUnavailable`."""

    def __init__(self, data_dir: Path) -> None:
        self.path: Final = data_dir / "unrestored"

    def groups(self) -> list[bytes]:
        with self._translate_errors():
            names = os.listdir(self.path) if exists(self.path) else []
        return [bytes.fromhex(name) for name in names if re.fullmatch("[0-9a-f]{64}", name)]

    def add(self, group: bytes) -> None:
        with self._translate_errors():
            make_directory(self.path / group.hex())

    def discard(self, group: bytes) -> None:
        for path in self._find(group):
            with self._translate_errors():
                path.rmdir()

    def refuse(self, group: bytes) -> None:
        """Raise `UnexpectedStore` if the group's log still awaits a restore, so it cannot start empty."""
        if paths := self._find(group):
            raise UnexpectedStore(
                f"the node that was backed up had the group {short(group)}, but its log was not restored. "
                "Stop this node, and add that group's backup with `mosaik log restore`, with --new-cluster "
                "unless the group still has a quorum. To start with an "
                f"empty log, losing what no other member holds, run `rmdir {quote(str(paths[0]))}`",
                found="no log of this group",
            )

    def _find(self, group: bytes) -> list[Path]:
        family = group[-FAMILY_SIZE:]  # It outlasts a change of the group's parameters.
        return [self.path / each.hex() for each in self.groups() if each.endswith(family)]

    @contextmanager
    def _translate_errors(self) -> Generator[None]:
        try:
            yield
        except OSError as error:
            raise StorageUnavailable(
                f"the record of groups that were not restored, {self.path}, is inaccessible: "
                f"{error.strerror}; the node needs a writable data directory with free space"
            ) from error


def known_groups(data_dir: Path | None) -> list[bytes]:
    """Return the groups of which a node has a durable log, or awaits one from a restore."""
    if data_dir is None:
        return []
    recorded = [
        bytes.fromhex(each.group) for each in Manifest(data_dir).entries() if not each.reset
    ]
    return [*recorded, *Unrestored(data_dir).groups()]
