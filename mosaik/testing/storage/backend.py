"""The store that is tried: what its author tells the kit."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Sequence
from hashlib import blake2s
from pathlib import Path
from typing import Any, Final, Self

from mosaik.storage import Description, Storage, Store, open_storage
from mosaik.storage.backends.user.plugin import class_url

__all__ = ["PEER", "BackendUnderTest", "data_dir"]

#: The node as which the kit opens stores.
PEER = b"k" * 32
#: What stands between a URL's user and its host.
_PASSWORD: Final = re.compile(r"(://[^/?:@]*:)[^/?]*@")


def data_dir(url: str, directory: str | Path) -> str | Path | None:
    """The node's data directory: the place, if the URL means a store that lies in it.

    What a node notes there of a store on a server is not that store.
    """
    return directory if "://" not in url or str(directory) in url else None


class BackendUnderTest:
    """A backend, named by the URL of a store in a directory that the kit chooses.

    ``Subject("mine://{dir}/store")`` is all that a store in files needs. A store elsewhere, on a server
    say, overrides the hooks.

    Args:
        url: a template; ``{dir}`` becomes the absolute path of a directory that exists and is empty,
            ``{name}`` an identifier that no other trial uses. The same place and name give the same data.
    """

    def __init__(self, url: str) -> None:
        self.template = url

    @classmethod
    def for_class(cls, store: type[Storage[Any]]) -> Self:
        """Returns the subject for a `Storage` class whose constructor takes the path of the store.

        The kit's worker processes import the class, so it must be defined at the top level of a module.
        """
        return cls(class_url(f"{store.__module__}:{store.__qualname__}", "{dir}/store"))

    def url(self, directory: Path, query: str = "") -> str:
        """Where the store of this place is, with more options in its query."""
        name = blake2s(str(directory).encode(), digest_size=10).hexdigest()
        text = self.template.replace("{dir}", str(directory)).replace("{name}", f"kit{name}")
        return text + ("&" if "?" in text else "?") * bool(query) + query

    @property
    def redacted_template(self) -> str:
        """The template, without a password."""
        return _PASSWORD.sub(r"\1***@", self.template)

    def open(self, directory: Path, *, peer: bytes = PEER, query: str = "") -> Store:
        """Opens the store of this place, making it the first time."""
        url = self.url(directory, query)
        return open_storage(url, peer=peer, data_dir=data_dir(url, directory))

    def describe(self) -> Description:
        """What an opened store says of itself; that is what the kit holds it to."""
        with tempfile.TemporaryDirectory(prefix="mosaik-kit-") as scratch:
            directory = Path(scratch).resolve()
            store = self.open(directory)
            try:
                return store.describe()
            finally:
                store.close()
                self.remove(directory)

    def files(self, directory: Path) -> Sequence[Path]:
        """Every file that the store of this place consists of; none for a store elsewhere."""
        return sorted(path for path in directory.rglob("*") if path.is_file())

    def corrupt(self, directory: Path, seed: int) -> str | None:
        """Damages one stored entry of a closed store that has no files; answers what was damaged.

        None, the default, says that this cannot be done.
        """
        del directory, seed
        return None

    def kill_server(self) -> bool:
        """Kills the server that holds the data, without warning, and starts it again.

        False, the default, says that this cannot be done. A store without files then earns no *kill-safe*.
        """
        return False

    def remove(self, directory: Path) -> None:
        """Removes what the store of this place keeps outside the place."""
        del directory

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.redacted_template!r})"
