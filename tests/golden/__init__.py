"""The formats and interfaces of a release, as files that later versions must still read and write.

``make golden`` records the listings. It records stores and an archive only once the version is that of a
release, and after the release those are fixed: see CONTRIBUTING.md.
"""

import tarfile
from pathlib import Path
from typing import Final

from mosaik import __version__

__all__ = ["IS_DEVELOPMENT", "RECORDED", "RELEASE", "unpack"]

RECORDED: Final = Path(__file__).with_name("recorded")
IS_DEVELOPMENT: Final = ".dev" in __version__
_MAJOR, _MINOR = map(int, __version__.split(".")[:2])
#: The name of the newest stores and archive. During development, they are those of the previous release.
RELEASE: Final = f"release-{_MAJOR}.{_MINOR - 1 if IS_DEVELOPMENT else _MINOR}"


def unpack(name: str) -> None:
    """Extract a recorded archive, such as the nodes of a `RELEASE`, into the working directory."""
    with tarfile.open(RECORDED / f"{name}.tar.xz") as archive:
        archive.extractall(filter="fully_trusted")
