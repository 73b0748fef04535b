"""Recognizes a release's directory: the target of a link, such as `current`, that each deploy changes."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

_USUAL_LINK: Final = "current"


def working_directory() -> str:
    """Return the working directory as ``pwd -L`` does: with the links by which it was entered."""
    logical = os.environ.get("PWD", "")
    with suppress(OSError):
        if os.path.isabs(logical) and os.path.samefile(logical, os.curdir):
            return logical
    return os.getcwd()


def release_link(path: Path) -> Path | None:
    """Return the link whose release directory holds an absolute path, or None. This function blocks.

    That is the working directory, or a link named `current` beside one of the path's parents. A link with its
    target's name, such as `/tmp` on macOS, only moves a directory. A mounted volume outlives every release.
    """
    real = Path(os.path.realpath(path))
    links = [parent / _USUAL_LINK for parent in (*real.parents, *path.parents)]
    with suppress(OSError):
        links.append(Path(working_directory()))
    for link in filter(os.path.islink, links):
        release = Path(os.path.realpath(link))
        if release in real.parents and release.name != link.name:
            inside = (each for each in (real, *real.parents) if each.is_relative_to(release))
            if not any(map(os.path.ismount, inside)):
                return link
    return None
