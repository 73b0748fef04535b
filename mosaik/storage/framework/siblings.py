"""The logs that other nodes keep in the same database. They are read without opening their stores."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple, Protocol, runtime_checkable

from mosaik.errors import CorruptEntry, StorageMismatch
from mosaik.primitives.encryption import Keys
from mosaik.storage.engine import Engine
from mosaik.storage.framework.crash_recovery import last_stored_index, last_term
from mosaik.storage.framework.format.encrypted import EncryptedEngine
from mosaik.storage.framework.format.metadata import (
    STORE_KEY,
    log_metadata_codec,
    store_metadata_codec,
)

#: A bootstrap writes the configuration and its outcome.
_BOOTSTRAP_ENTRIES: Final = 2


@runtime_checkable
class HasSiblings(Protocol):
    """The extra members of an `Engine` whose database also holds the stores of other nodes."""

    def siblings(self, suffix: bytes) -> Iterator[tuple[str, Engine, bytes]]:
        """Yield the URL, an engine and the key of each other store's log whose key ends in ``suffix``.

        The engines are only for reading, and must not be closed.
        """
        ...

    def meet(self, own: bytes, others: Iterable[bytes]) -> set[bytes]:
        """Announce the node ``own`` on the database server until this engine closes.

        Return the nodes among ``others`` that have announced themselves there too.
        """
        ...


class SiblingLog(NamedTuple):
    """A log in another node's store, and where it ends. The term is 0 if the log is unreadable.

    ``refusal`` is the error message if this release cannot read the store's format, and is otherwise empty.
    """

    term: int
    last_index: int
    url: str
    group: bytes
    refusal: str = ""


def sibling_logs(engine: HasSiblings, family: bytes, keys: Keys) -> list[SiblingLog]:
    """Return other nodes' logs that may hold commands and whose group id ends in ``family``.

    The most up-to-date log comes first.
    """
    found = (_read(url, other, group, keys) for url, other, group in engine.siblings(family))
    return sorted(filter(None, found), reverse=True)


def sibling_peers(engine: HasSiblings, group: bytes) -> set[bytes]:
    """Return the other nodes that have a log of this group in the database."""
    peers: set[bytes] = set()
    for url, other, _ in engine.siblings(group):
        with suppress(CorruptEntry, StorageMismatch):
            peers.add(store_metadata_codec.decode(other.meta(STORE_KEY) or b"", url=url).peer)
    return peers


def _read(url: str, engine: Engine, group: bytes, keys: Keys) -> SiblingLog | None:
    try:
        owner = store_metadata_codec.decode(engine.meta(STORE_KEY) or b"", url=url)
        readable = EncryptedEngine(engine, keys, owner.peer, url) if owner.key_ids else engine
        metadata = log_metadata_codec.decode(readable.meta(group) or b"", url=url)
    except (CorruptEntry, StorageMismatch) as error:
        # Each node may have its own encryption key. A segment begins with its last index in the clear.
        segment = engine.last_segment(group)
        last = int.from_bytes(segment[1][:8]) if segment else 0
        refusal = str(error) if isinstance(error, StorageMismatch) else ""
        return SiblingLog(0, last, url, group, refusal) if last > _BOOTSTRAP_ENTRIES else None
    if not metadata.hard_state.first_command:
        return None
    last = max(
        last_stored_index(metadata, readable.last_segment(group)), metadata.last_pruned.index
    )
    return SiblingLog(last_term(metadata), last, url, group)
