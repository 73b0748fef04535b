"""Makes a member the witness of its site's clients, as ``mosaik node -- COMMAND`` does for its workers."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from mosaik import Client, Network
from mosaik._system.locked_files import LockedFiles

__all__ = ["share_witness_files"]


def share_witness_files(user: Network | Client[Any, Any, Any], data_dir: Path) -> None:
    """Give a member or a client that has not started the directory of the member with this data."""
    directory = data_dir.with_suffix(".witness")
    directory.mkdir(exist_ok=True)
    user._witness_files = LockedFiles(str(directory), os.getuid())
