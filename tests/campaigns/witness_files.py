"""Makes a member the witness of its site's clients, as ``mosaik node -- COMMAND`` does for its workers."""

import os
from pathlib import Path
from typing import Any

from mosaik import Client, Network
from mosaik._system.locked_files import LockedFiles


def share_witness_files(user: Network | Client[Any, Any, Any], data_dir: Path) -> None:
    """Give a member or a client that has not started the directory of the member with this data."""
    user._witness_files = witness_files_of(data_dir)


def witness_files_of(data_dir: Path) -> LockedFiles:
    """Return the directory beside a member's data, or the one that a link there now points to."""
    directory = data_dir.with_suffix(".witness").resolve()
    directory.mkdir(exist_ok=True)
    return LockedFiles(str(directory), os.getuid())
