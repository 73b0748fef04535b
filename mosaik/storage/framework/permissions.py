"""Keeping the files of a built-in store private to their owner, wherever they are."""

from pathlib import Path
from shlex import quote
from typing import Final

from mosaik._system.fs import is_dir
from mosaik._system.permissions import is_private, make_private
from mosaik._util.logging import get_logger
from mosaik.storage.framework.open import StoreFiles

_logger = get_logger("mosaik.storage")

#: Besides its store, a directory may have these and still count as the store's own.
_COMPANIONS: Final = ("mosaik*", "lost+found")


def restrict_access(files: StoreFiles, *, with_directory: bool) -> None:
    """Remove other users' permissions from a store's files, or log a warning if that fails.

    ``with_directory`` also makes the directory private. That is for a database that keeps creating files
    which other users may read, since only the directory can protect those. A directory that holds anything
    but the store stays as it is, because other programs may depend on it.
    """
    contents, directory = files.contents(), files.path
    exposed = [each for each in contents if not make_private(each)]
    if is_dir(directory) and is_private(directory):
        return
    if with_directory and not (_holds_only(directory, contents) and make_private(directory)):
        exposed.insert(0, directory)
    if exposed:
        _logger.warning(
            "other users of this host may read the commands in %s; run `chmod go= %s` as its owner, "
            "or give the store a directory of its own",
            files.url,
            quote(str(exposed[0])),
        )


def _holds_only(directory: Path, contents: list[Path]) -> bool:
    others = {*directory.iterdir()} - {*contents}
    return all(any(map(each.match, _COMPANIONS)) for each in others)
