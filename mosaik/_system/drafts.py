"""Output that is written under a temporary name, and gets its own when it is complete.

Every draft has a random name. So a killed command blocks no later one, and no command can publish another's
unfinished work. That needs no locks, which network shares often lack. A later command removes the drafts
that look abandoned. If it is wrong about one, that draft's command fails, and publishes nothing.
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
    """Return a new name beside a path, under which to write it."""
    return path.with_name(f"{path.name}.mosaik-{os.urandom(6).hex()}.part")


def target_of(path: Path) -> Path | None:
    """Return the path that a draft is for, or None if this is not a draft."""
    match = _DRAFT.fullmatch(path.name)
    return path.with_name(match["target"]) if match else None


def remove_abandoned(draft: Path) -> None:
    """Remove the other drafts of a new draft's target, and the old drafts beside it. Errors are ignored."""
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
