"""Drafts: files or directories that are written under a temporary name, and renamed once they are complete.

The final path of a draft is its target. Every draft has a random name. So the draft of a killed CLI command
does not block a later command, and no command can rename another's unfinished draft to the target. That needs
no locks, which network shares often lack. A later command removes the drafts that look abandoned. If such a
draft was still in use, the command that was writing it fails, and does not create the target.
"""

import os
import re
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from mosaik._system.fs import is_dir

_DRAFT: Final = re.compile(r"(?P<target>.+)\.mosaik-[0-9a-f]{12}\.part")
#: Seconds without a write after which the draft of another target is abandoned.
_ABANDONED_AFTER: Final = 3600.0


def draft_of(path: Path) -> Path:
    """Return a new temporary path in the same directory as ``path``, under which to write its contents."""
    return path.with_name(f"{path.name}.mosaik-{os.urandom(6).hex()}.part")


def target_of(path: Path) -> Path | None:
    """Return the final path that a draft will be renamed to, or None if ``path`` is not a draft."""
    match = _DRAFT.fullmatch(path.name)
    return path.with_name(match["target"]) if match else None


def remove_abandoned(draft: Path) -> None:
    """Delete the abandoned drafts in the directory of a newly created draft. Errors are ignored.

    Another draft counts as abandoned if it has the same final path, or has not been written to for an hour.
    """
    with suppress(OSError):
        now = draft.stat().st_mtime  # A share may have its own clock.
        for other in list(draft.parent.iterdir()):
            if other == draft or (target := target_of(other)) is None:
                continue
            with suppress(OSError):
                if target == target_of(draft) or _last_write(other) < now - _ABANDONED_AFTER:
                    _remove(other, target)


def _last_write(draft: Path) -> float:
    return max(each.stat().st_mtime for each in (draft, *draft.glob("*")))


def _remove(draft: Path, target: Path) -> None:
    if is_dir(draft):
        # The rename comes first, so that a running command cannot publish what is left of it.
        shutil.rmtree(draft.rename(draft_of(target)))
    else:
        draft.unlink()
