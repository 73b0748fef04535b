"""A log store for mosaik in one append-only file: ``file:///var/lib/app/raft.log``."""

from __future__ import annotations

from typing import Final

from mosaik.storage import EnginePlugin, Layout, Location
from mosaik_storage_file.engine import CAPABILITIES, FileEngine, FileOptions

__all__ = ["FileEngine", "FileOptions", "plugin"]


def _connect(location: Location, options: FileOptions) -> FileEngine:
    assert location.path is not None, "Layout.FILE always provides a path"
    return FileEngine(location.path, options, location.url.text())


#: The target of the ``file`` entry point in the ``mosaik.storage`` group.
plugin: Final = EnginePlugin(
    "file",
    FileOptions,
    _connect,
    layout=Layout.FILE,
    capabilities=CAPABILITIES,
    suffix=".log",
)
