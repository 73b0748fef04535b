r"""Local paths inside URLs. On Windows, ``C:\data`` is written ``/C:/data``, as in a ``file:`` URL."""

import re
import sys
from pathlib import Path
from typing import Final

_DRIVE: Final = re.compile(r"[A-Za-z]:[/\\]")


def starts_with_drive(text: str) -> bool:
    """Return True if this system has drive letters, and the text begins with an absolute path on one."""
    return sys.platform == "win32" and _DRIVE.match(text) is not None


def to_url_path(path: Path) -> str:
    """Return an absolute path as the path of a URL, not yet percent-encoded."""
    text = path.as_posix()
    return f"/{text}" if starts_with_drive(text) else text


def from_url_path(text: str) -> Path:
    """Return the local path for the percent-decoded path of a URL."""
    return Path(to_local_text(text))


def to_local_text(text: str) -> str:
    """Convert the path of a URL to a local path as a string. Only a path with a Windows drive is changed."""
    return str(Path(text[1:])) if starts_with_drive(text[1:]) else text
