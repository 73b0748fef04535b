"""The formats and interfaces of a release, as files that later versions must still read and write.

``make golden`` records them all. Until a release is out, that replaces its stores and its archive.
Afterwards they are fixed: see CONTRIBUTING.md.
"""

import tarfile
from pathlib import Path
from typing import Final

from mosaik import __version__

__all__ = ["RECORDED", "RELEASE", "unpack"]

RECORDED: Final = Path(__file__).with_name("recorded")
#: The name of this feature release's stores and archive, so that recording keeps those of earlier ones.
RELEASE: Final = "release-" + ".".join(__version__.split(".")[:2])


def unpack(name: str) -> None:
    """Extract the recorded nodes of a `RELEASE`, their keys and their backups into the working directory."""
    with tarfile.open(RECORDED / f"{name}.tar.xz") as archive:
        # The argument `filter` is missing before Python 3.11.4.
        archive.extraction_filter = lambda member, _: member
        archive.extractall()
