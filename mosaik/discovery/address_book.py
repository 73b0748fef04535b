"""The last known addresses of the members of this node's groups.

The `Catalog` drops a peer that departs or stays silent for a few minutes, and a starting node knows only its
bootstrap addresses. If the bootstrap nodes are permanently gone, two live members could never find each other
again. The address book therefore keeps members' addresses, on disk if the node has a data directory. The
dialler tries them while they are missing from the catalog.

Any peer can claim to be in a group, under any number of keys. A member that has proved over a connection that
it holds the group key is *verified*, and is therefore never evicted in favour of an unverified one.
"""

import asyncio
from collections.abc import Container, Iterator
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import msgspec

from mosaik._system.sharing import rename_over
from mosaik._util.logging import get_logger
from mosaik._util.loops import run_in_thread, run_io
from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import PeerEntry

log = get_logger("mosaik.discovery")

#: Maximum number of peers. The least recently seen is evicted, unverified peers first.
MAX_ENTRIES: Final = 64
#: Peers not seen for 30 days are not dialled. Otherwise a removed member would be dialled forever.
_MAX_AGE_MS: Final = 30 * 24 * 3600 * 1000
#: A peer's last-seen time is saved at most once a day. New addresses are saved immediately.
_SEEN_RESOLUTION_MS: Final = 24 * 3600 * 1000
#: Minimum seconds between writes of the file.
_SAVE_INTERVAL: Final = 1.0
_MAX_FILE_SIZE: Final = 1 << 20

_Address = Annotated[str, msgspec.Meta(min_length=1, max_length=255)]


class _Record(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    addresses: Annotated[tuple[_Address, ...], msgspec.Meta(max_length=16)]
    seen_ms: int
    verified: bool = False


_Hex = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]

_decode: Final = msgspec.json.Decoder(dict[_Hex, _Record]).decode


class AddressBook:
    """The addresses of peers that share, or once shared, a group with this node.

    They are saved in the file ``path``, or kept only in memory if ``path`` is None.
    """

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._records: dict[PeerId, _Record] = {}
        self._changed = asyncio.Event()

    def record(self, entry: PeerEntry, *, verified: bool = False) -> None:
        """Record the addresses of a peer that claims to be in one of this node's groups.

        ``verified`` is True if the peer has proved over a connection that it holds the group's key.
        """
        before = self._records.pop(entry.peer, None)
        verified = verified or (before is not None and before.verified)
        now = _Record(entry.addresses, entry.version.update_ms, verified)
        changed = (
            before is None
            or before.addresses != now.addresses
            or before.verified != now.verified
            or now.seen_ms - before.seen_ms >= _SEEN_RESOLUTION_MS
        )
        # Reinserting keeps the dict ordered from least to most recently seen.
        self._records[entry.peer] = now if changed or before is None else before
        if changed:
            self._changed.set()
        if len(self._records) > MAX_ENTRIES:
            unverified = (peer for peer, record in self._records.items() if not record.verified)
            del self._records[next(unverified, next(iter(self._records)))]

    def absent_peers(
        self, known: Container[PeerId], now_ms: int, *, verified_only: bool = False
    ) -> Iterator[tuple[PeerId, tuple[str, ...]]]:
        """Yield the id and addresses of each recently seen peer that is not in `known`."""
        for peer, record in self._records.items():
            is_recent = now_ms - record.seen_ms < _MAX_AGE_MS
            if peer not in known and is_recent and (record.verified or not verified_only):
                yield peer, record.addresses

    async def load(self) -> None:
        """Load the addresses saved by an earlier run. An unreadable file is logged and ignored."""
        if self._path is None:
            return
        try:
            raw = await run_in_thread(_read, self._path)
            records = {PeerId(peer): record for peer, record in _decode(raw).items()}
        except FileNotFoundError:
            return
        except (OSError, ValueError) as error:  # msgspec's errors are ValueErrors
            log.warning("ignoring the address book %s: %s", self._path, error)
            return
        newest = sorted(records.items(), key=lambda item: item[1].seen_ms)[-MAX_ENTRIES:]
        self._records = {**dict(newest), **self._records}

    async def save_periodically(self) -> None:
        """Save after each change, until cancelled."""
        while self._path is not None:
            await self._changed.wait()
            await self.save()
            await asyncio.sleep(_SAVE_INTERVAL)  # batch changes into one write

    async def save(self) -> None:
        """Write the file if anything has changed. Losing it only delays reconnection, so it is not synced."""
        if self._path is None or not self._changed.is_set():
            return
        self._changed.clear()
        raw = msgspec.json.encode({peer.hex(): record for peer, record in self._records.items()})
        try:
            await run_io(self._path, partial(_write, self._path, raw))
        except OSError as error:
            log.warning("cannot write the address book %s: %s", self._path, error)


def _read(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(_MAX_FILE_SIZE)


def _write(path: Path, raw: bytes) -> None:
    draft = path.with_name(f"{path.name}.draft")
    draft.write_bytes(raw)
    rename_over(draft, path)
