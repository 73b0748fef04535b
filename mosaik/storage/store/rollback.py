"""The watermark of a store that is elsewhere: what this node remembers of a server's.

Theory of operation
-------------------
A server may be restored from an old backup, or replaced by a standby that lags, and says nothing of it. So
a node that has a data directory keeps the watermark there. But the store is not this node's alone to open:
a tool may have emptied it meanwhile, or the node may have run without the directory, and then the marks
say nothing any more. The store itself tells, for it knows which of its openings wrote last. If that is the
one that wrote last as far as this node knows, or this node's own last one, which may have died before it
could note that it wrote, the marks hold. If it is a later one, somebody else wrote, and the marks are made
anew. If it is an earlier one, time has gone back. Openings that only looked, or that ended before they had
compared anything, do not count: nothing is different for them.

A store that has gone back is refused until a newer one is there, or a tool has begun each of its logs anew;
see `mosaik.storage.store.rollback`. Nothing is given up unasked: what it holds may be the last there is.

The watermark's name comes from the URL. A server may be called something else tomorrow, above all a standby
that took the place of another one, or the store may have moved. So of all marks that name this store those
are taken that know of its last writing, under whatever name they lie: the URL may lead back to where the
store was before, which has not heard of what was written since.

Which store a log belongs to once a tool has begun it anew, on a server that may have gone back.

Theory of operation
-------------------
What a node remembers of its store on a server (see `mosaik.storage.store.rollback`) lies in its data directory,
and a tool elsewhere does not see it. If the server was restored from a backup, the node refuses the store as
long as one of its logs is an old one. A log that was emptied, or founded anew, is none: it is a replica of
which nothing is remembered. The store itself says so. The record of a log that is begun anew names another
store, and with the last one the store takes that id. To its node it is another store then. What was
remembered of the old one is kept, should that ever come back.

Once the node has written to such a log, its record names the store in which it lies, as all do.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from mosaik._util.fs import sync_directory
from mosaik.errors import CorruptEntry, InternalError, StorageError
from mosaik.primitives.ids import short
from mosaik.storage.contract import SyncMode
from mosaik.storage.engine import Engine, Fenced
from mosaik.storage.store.batch import STORE_ID_SIZE
from mosaik.storage.store.crash_recovery import is_complete
from mosaik.storage.store.format.metadata import STORE_KEY, StoreRecord, log_record, store_record
from mosaik.storage.store.format.watermark import Header, Watermark
from mosaik.storage.store.ownership import claim

__all__ = ["claim_remote_store", "logs_of", "successor_store"]


def claim_remote_store(
    engine: Engine, counts: Fenced, peer: bytes, url: str, path: Path
) -> tuple[StoreRecord, Watermark]:
    """See `mosaik.storage.store.ownership.claim`.

    Args:
        counts: the engine, which counts its store's openings.
        path: of the watermark.

    Raises:
        CorruptEntry: the store is of an earlier time than the watermark, too.
    """
    _find_by_store(engine, counts, url, path)
    _compare(engine, counts, url, path)
    # The watermark is on this machine's disk, whatever the server does with its own.
    record, watermark = claim(engine, peer, url, SyncMode.FULL, path)
    if watermark is None:
        raise InternalError("a watermark was read from nowhere")
    # Who wrote last; and that this opening may be the next to, before it can.
    try:
        watermark.write_header(
            watermark.header._replace(epoch=counts.last_write_epoch, opened=counts.epoch)
        )
    except BaseException:  # whatever it was, the file is closed
        watermark.close()
        raise
    return record, watermark


def _find_by_store(engine: Engine, counts: Fenced, url: str, path: Path) -> None:
    """Puts the newest marks of the engine's store in this place, if they lie under another name.

    They are copied: a tool may look at a copy of a database while the node runs on the original.

    Raises:
        CorruptEntry: the store is of an earlier time than these.
    """
    blob = engine.meta(STORE_KEY)
    if blob is None:
        return
    here = _header_of(path)
    if here is None and path.exists():
        return  # whoever reads it next says what is wrong with it
    store = store_record.decode(blob, url=url).store
    scheme = path.name.partition("-")[0]
    found = [(_header_of(each), each) for each in path.parent.glob(f"{scheme}-*{path.suffix}")]
    ours = [(header, each) for header, each in found if header and header.store == store]
    if not ours:
        return  # what is here may be of this very place, which was emptied since
    # A tool that only looks at a copy has marks that know as much as these, and no more.
    newest, best = max(ours, key=lambda one: (one[0].epoch, one[1] == path, one[0].opened))
    if best == path:
        return
    if newest.epoch > counts.last_write_epoch:
        # Or a tool wrote to a copy: the marks here may be right, and stay.
        watermark = Watermark.open(best)
        assert watermark is not None, best
        with closing(watermark):
            unless = (
                f". But if {best} knows only of a copy on which somebody tried something, remove "
                "that file, and nothing else"
            )
            raise _refusal(engine, watermark, best, url, unless)
    if here is not None and here.store != store:
        _set_aside(path, here)
    draft = path.with_name(f"{path.name}.draft")
    shutil.copyfile(best, draft)
    with draft.open("rb") as file:
        os.fsync(file.fileno())
    draft.rename(path)
    sync_directory(path.parent)


def _set_aside(path: Path, header: Header) -> None:
    """Keeps the marks of another store, to which the URL may lead again, under its own name."""
    scheme = path.name.partition("-")[0]
    place = path.with_name(f"{scheme}-{header.store.hex()}{path.suffix}")
    known = _header_of(place)
    if known is not None and known.epoch >= header.epoch:
        path.unlink()
    else:
        path.rename(place)


def _refusal(
    engine: Engine, watermark: Watermark, path: Path, url: str, unless: str = ""
) -> CorruptEntry:
    """What to raise for a store that is older than these marks, which remember that it was refused."""
    watermark.write_header(watermark.header._replace(clean=False))
    groups = [short(group) for group in logs_of(engine, watermark.header.store, url)]
    return CorruptEntry(
        0,
        "it is of an earlier time than this node's last opening of it: the server was restored from a "
        "backup, replaced by a standby that lagged, or emptied. Bring back a newer one"
        f"{_way_on(groups) if groups else _from_nothing(path)}{unless}",
        url=url,
    )


def _from_nothing(path: Path) -> str:
    return (
        ", or put a backup there with `mosaik log restore`, without --data-dir. Or, if the group goes on "
        f"without this node, remove {path} and run `mosaik log reset --data-dir {path.parent}`: it "
        "begins with nothing, as a new replica"
    )


def _way_on(groups: Sequence[str]) -> str:
    """What to do with logs that have gone back. They may be all that is left of a group."""
    first, *others = groups
    then = f". After that, the same for {', '.join(others)}" if others else ""
    return (
        f". If there is none, and group {first} goes on without this node, `mosaik log reset --group "
        f"{first}` lets it join anew. If the group does not go on, RESET NOTHING, for this log may be all "
        "that is left of it: stop all its nodes, and make a plan of all their stores with `mosaik recover "
        f"plan --rolled-back --group {first}`{then}"
    )


def _header_of(path: Path) -> Header | None:
    """What a watermark says of its store; None where there is none, or it cannot be read."""
    with suppress(StorageError):
        watermark = Watermark.open(path)
        if watermark is not None:
            with closing(watermark):
                return watermark.header
    return None


def _compare(engine: Engine, counts: Fenced, url: str, path: Path) -> None:
    """Makes the watermark one that `claim` may rely on."""
    blob = engine.meta(STORE_KEY)
    store = store_record.decode(blob, url=url).store if blob is not None else None
    watermark = Watermark.open(path)
    if watermark is not None:
        with closing(watermark):
            header = watermark.header
            # Of another store's openings these marks say nothing; see `mosaik.storage.store.rollback`.
            if store in {None, header.store}:
                # Somebody may have written to a store that was refused, and its count have caught up.
                lacks = not header.clean and not is_complete(engine, watermark, url=url)
                if counts.last_write_epoch in {header.epoch, header.opened} and not lacks:
                    return
                if counts.last_write_epoch < header.epoch or lacks:
                    raise _refusal(engine, watermark, path, url)
                path.unlink()
            else:
                _set_aside(path, header)
    if store is not None:
        Watermark.create(path, Header(store, SyncMode.FULL, bytes(16), clean=True)).close()


def logs_of(engine: Engine, store: bytes, url: str) -> list[bytes]:
    """The groups whose logs were not begun anew since the store has this id."""
    return sorted(group for group, named in _stores(engine, url) if named in {None, store})


def successor_store(
    engine: Engine, record: StoreRecord, group: bytes, url: str
) -> tuple[bytes, StoreRecord]:
    """What changes when a log is begun anew.

    Args:
        record: the store's.
        group: whose log it is.

    Returns:
        The store that the log's record is to name, and the store's own record from then on.
    """
    others = {named for held, named in _stores(engine, url) if held != group}
    begun = others - {None, record.store}
    heir = next(iter(begun), None) or os.urandom(STORE_ID_SIZE)
    return heir, record if others - begun else msgspec.structs.replace(record, store=heir)


def _stores(engine: Engine, url: str) -> list[tuple[bytes, bytes | None]]:
    """Each log's group, and the store that its record names; None where that cannot be read."""
    return [(group, _named(engine, group, url)) for group in engine.logs() if group != STORE_KEY]


def _named(engine: Engine, group: bytes, url: str) -> bytes | None:
    try:
        return log_record.decode(engine.meta(group) or b"", url=url).store
    except CorruptEntry:
        return None
