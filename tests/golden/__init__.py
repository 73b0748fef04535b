"""The formats and interfaces of a release, as files that later versions must still read and write.

``make golden`` records them all. Once a release is out, its files are fixed: see CONTRIBUTING.md.
"""

from pathlib import Path
from typing import Final

__all__ = ["RECORDED"]

RECORDED: Final = Path(__file__).with_name("recorded")
