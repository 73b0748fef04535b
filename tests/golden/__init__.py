"""The formats and interfaces of a release, as files that later versions must still read and write.

``make golden`` records them all. Once a release is out, its files are fixed: see CONTRIBUTING.md.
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
    """Extract recorded nodes, their keys and their backups into the working directory.

    ``nodes`` is of 0.9.0, and ``prepared`` is that after the steps for its upgrade. ``pinned-0.9`` is what
    0.10.0 and then 0.11.0 made of it. Later archives are named after their `RELEASE`, and ``pinned-0.10`` is
    what 0.11.0 made of ``release-0.10``.
    """
    with tarfile.open(RECORDED / f"{name}.tar.xz") as archive:
        # The argument `filter` is missing before Python 3.11.4.
        archive.extraction_filter = lambda member, _: member
        archive.extractall()
