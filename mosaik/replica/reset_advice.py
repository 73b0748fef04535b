"""How to discard the data of a sole node whose code was refused, as is usual during development."""

import shlex
from pathlib import Path

from mosaik.replica.snapshots.policy import SnapshotPolicy
from mosaik.storage.url import StorageURL


def advise_reset(url: str, policy: SnapshotPolicy, data_dir: Path | None, group: str) -> str:
    """Name the directory to delete, or else the command that empties the store at ``url``."""
    snapshots = policy.store.url if policy.store is not None else policy.url
    snapshots_url = None if snapshots in (None, "file") else StorageURL.redact(snapshots or "")
    parsed = StorageURL.parse(url)
    store = None if parsed.host else parsed.file_path()
    if data_dir is not None and store is not None and snapshots_url is None:
        directory = data_dir.resolve()
        # The working directory also holds the application.
        if store.resolve().is_relative_to(directory) and not Path.cwd().is_relative_to(directory):
            return f"If this node's data is only for development, delete the directory {directory}"
    words = ["mosaik", "log", "reset", url, "--group", group]
    if data_dir is not None:
        words += ["--data-dir", str(data_dir.resolve())]
    if snapshots_url is not None:
        words += ["--snapshots", snapshots_url]
    return f"If this node's data is only for development, discard it with `{shlex.join(words)}`"
