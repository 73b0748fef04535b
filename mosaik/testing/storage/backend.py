"""The description of the backend that the conformance kit tests."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Sequence
from hashlib import blake2s
from pathlib import Path
from typing import Any, Final, Self

from mosaik.storage import Description, Storage, Store, open_storage
from mosaik.storage.backends.user.plugin import class_url

#: The peer id with which the kit opens stores.
PEER = b"k" * 32
#: Matches the password in a URL.
_PASSWORD: Final = re.compile(r"(://[^/?:@]*:)[^/?]*@")


def data_dir(url: str, directory: str | Path) -> str | Path | None:
    """Return `directory` as the node's data directory if the store is in it, and None otherwise.

    A store on a server gets no data directory. The node would write its own files there, and the
    kit would mistake them for the store's.
    """
    return directory if "://" not in url or str(directory) in url else None


class BackendUnderTest:
    """A storage backend for the conformance kit to test, given as a URL template.

    For a store in local files, `BackendUnderTest("mine://{dir}/store")` is enough. For a store on a
    server, subclass this and override `corrupt`, `kill_server` and `remove`.

    The kit identifies each store by a directory. The same directory always gives the same URL.

    Args:
        url: The URL template. `{dir}` is replaced with the absolute path of an existing, initially
            empty directory. `{name}` is replaced with an identifier that is unique to that
            directory.

    Attributes:
        template: The URL template.
    """

    def __init__(self, url: str) -> None:
        self.template = url

    @classmethod
    def for_class(cls, store: type[Storage[Any]]) -> Self:
        """Return the backend for a `Storage` class whose constructor takes the path of the store.

        The kit's worker processes import the class, so it must be defined at the top level of a
        module.
        """
        return cls(class_url(f"{store.__module__}:{store.__qualname__}", "{dir}/store"))

    def url(self, directory: Path, query: str = "") -> str:
        """Return the URL of the store for a directory.

        Args:
            directory: The directory that identifies the store.
            query: Extra URL options, such as `map_size=2MiB`.
        """
        name = blake2s(str(directory).encode(), digest_size=10).hexdigest()
        text = self.template.replace("{dir}", str(directory)).replace("{name}", f"kit{name}")
        return text + ("&" if "?" in text else "?") * bool(query) + query

    @property
    def redacted_template(self) -> str:
        """The URL template with any password masked."""
        return _PASSWORD.sub(r"\1***@", self.template)

    def open(self, directory: Path, *, peer: bytes = PEER, query: str = "") -> Store:
        """Open the store for a directory, creating it if necessary.

        Args:
            directory: The directory that identifies the store.
            peer: The id of the node that opens it.
            query: Extra URL options, such as `map_size=2MiB`.
        """
        url = self.url(directory, query)
        return open_storage(url, peer=peer, data_dir=data_dir(url, directory))

    def describe(self) -> Description:
        """Open a temporary store and return its description, which lists the claimed capabilities."""
        with tempfile.TemporaryDirectory(prefix="mosaik-kit-") as scratch:
            directory = Path(scratch).resolve()
            store = self.open(directory)
            try:
                return store.describe()
            finally:
                store.close()
                self.remove(directory)

    def files(self, directory: Path) -> Sequence[Path]:
        """Return the files of the store for a directory. The result is empty for a store on a server."""
        return sorted(path for path in directory.rglob("*") if path.is_file())

    def corrupt(self, directory: Path, seed: int) -> str | None:
        """Corrupt one entry of a closed store on a server. Override this to enable rule CORR-04.

        Args:
            directory: The directory that identifies the store.
            seed: A seed for choosing what to corrupt.

        Returns:
            A description of what was corrupted, or None (the default) if this is not supported.
        """
        del directory, seed
        return None

    def kill_server(self) -> bool:
        """Kill the server abruptly and restart it. Override this to enable rule KILL-04.

        Returns:
            True once the server is back, or False (the default) if this is not supported. In that
            case a store on a server cannot be verified as kill-safe.
        """
        return False

    def remove(self, directory: Path) -> None:
        """Delete any data that the store for a directory keeps elsewhere. The default does nothing."""
        del directory

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.redacted_template!r})"
