"""Where the members of this node's groups were last seen.

The catalog holds who is there. It forgets who says goodbye or is silent for some minutes, and a node that
starts knows nobody but its bootstrap addresses. If those are gone for good, two members that both live would
never find each other again. So their addresses are kept here, and on the disk if the node has a directory,
and are dialled for as long as they are not in the catalog.

Anybody can say that he is in a group, under any number of keys. So whoever has proven it is never forgotten
in favour of those who have not.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Container, Iterator
from pathlib import Path
from typing import Annotated, Final

import msgspec

from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import PeerEntry

__all__ = ["MAX_ENTRIES", "AddressBook"]

log = logging.getLogger("mosaik.discovery")

#: Peers that are remembered; whoever was seen longest ago makes room, the proven ones last.
MAX_ENTRIES: Final = 64
#: Whoever was not seen for so many milliseconds, a month, is forgotten: a removed member's old address would
#: else be dialled for ever.
_MAX_AGE_MS: Final = 30 * 24 * 3600 * 1000
#: When a peer was seen is written so often at most, once a day; new addresses at once.
_SEEN_RESOLUTION_MS: Final = 24 * 3600 * 1000
#: Seconds between two writings of the file.
_SAVE_INTERVAL: Final = 1.0
#: Bytes of a file that is read.
_MAX_FILE_SIZE: Final = 1 << 20

_Address = Annotated[str, msgspec.Meta(min_length=1, max_length=255)]


class _Record(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    addresses: Annotated[tuple[_Address, ...], msgspec.Meta(max_length=16)]
    seen_ms: int
    verified: bool = msgspec.field(default=False, name="proven")


_Hex = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]

_decode: Final = msgspec.json.Decoder(dict[_Hex, _Record]).decode


class AddressBook:
    """Addresses of peers that are, or were, in a group with this node.

    Args:
        path: the file that it is kept in; None keeps it in memory.
    """

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._records: dict[PeerId, _Record] = {}
        self._changed = asyncio.Event()

    def record(self, entry: PeerEntry, *, verified: bool = False) -> None:
        """A peer told where it is and that it is in one of this node's groups, which may be proven."""
        before = self._records.pop(entry.peer, None)
        verified = verified or (before is not None and before.verified)
        now = _Record(entry.addresses, entry.version.update_ms, verified)
        changed = (
            before is None
            or before.addresses != now.addresses
            or before.verified != now.verified
            or now.seen_ms - before.seen_ms >= _SEEN_RESOLUTION_MS
        )
        # It was taken out above: the newest is the last.
        self._records[entry.peer] = now if changed or before is None else before
        if changed:
            self._changed.set()
        if len(self._records) > MAX_ENTRIES:
            unverified = (peer for peer, record in self._records.items() if not record.verified)
            del self._records[next(unverified, next(iter(self._records)))]

    def absent_peers(
        self, known: Container[PeerId], now_ms: int
    ) -> Iterator[tuple[PeerId, tuple[str, ...]]]:
        """Who is remembered and not known to be there, and where it was."""
        for peer, record in self._records.items():
            if peer not in known and now_ms - record.seen_ms < _MAX_AGE_MS:
                yield peer, record.addresses

    # The file. What it lacks costs time, and no more: nothing here has to be durable.

    async def load(self) -> None:
        """Takes what an earlier run of this node has written."""
        if self._path is None:
            return
        try:
            raw = await asyncio.to_thread(_read, self._path)
            records = {PeerId(peer): record for peer, record in _decode(raw).items()}
        except FileNotFoundError:
            return
        except (OSError, ValueError) as error:  # msgspec's errors are ValueErrors
            log.warning("%s is left aside: %s", self._path, error)
            return
        newest = sorted(records.items(), key=lambda item: item[1].seen_ms)[-MAX_ENTRIES:]
        self._records = {**dict(newest), **self._records}

    async def save_periodically(self) -> None:
        """Writes what changes, until it is cancelled."""
        while self._path is not None:
            await self._changed.wait()
            await self.save()
            await asyncio.sleep(_SAVE_INTERVAL)  # many that come at once are written once

    async def save(self) -> None:
        """Writes what has changed since it was written last."""
        if self._path is None or not self._changed.is_set():
            return
        self._changed.clear()
        raw = msgspec.json.encode({peer.hex(): record for peer, record in self._records.items()})
        try:
            await asyncio.to_thread(_write, self._path, raw)
        except OSError as error:
            log.warning("%s cannot be written: %s", self._path, error)


def _read(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(_MAX_FILE_SIZE)


def _write(path: Path, raw: bytes) -> None:
    draft = path.with_name(f"{path.name}.draft")
    draft.write_bytes(raw)
    draft.replace(path)
