"""The checks that a store and its logs belong to this node and group.

Theory of operation
-------------------
A new store is stamped with a random id and the id of its node, and a new log with its
`LogIdentity`. Both are compared at every open, so that a node never votes with another replica's
state. The watermark carries the store's id too.

A store with ``sync=os`` survives a killed process, but not a machine crash: any subset of its
unsynced writes may then be on the disk. Its watermark records the kernel's boot id and whether the
store was closed cleanly. If it was not, and the boot id has changed, the store is *invalidated*. It
is emptied and gets a new id, so that the node rejoins as a new replica and does not break its
earlier promises.
"""

from __future__ import annotations

import logging
import os
import uuid
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from mosaik._util.shortage import is_shortage
from mosaik.errors import (
    CorruptEntry,
    InternalError,
    StorageError,
    StorageMismatch,
    StorageUnavailable,
)
from mosaik.primitives.hard_state import HardState
from mosaik.primitives.ids import DIGEST_SIZE, short
from mosaik.primitives.membership import Timeouts, next_store_id
from mosaik.storage.contract import LogIdentity, SyncMode
from mosaik.storage.engine import Change, Engine
from mosaik.storage.store.batch import STORE_ID_SIZE
from mosaik.storage.store.format.metadata import (
    STORE_KEY,
    LogRecord,
    StoreRecord,
    log_record,
    store_record,
)
from mosaik.storage.store.format.watermark import Header, Watermark

_SOURCE: Final = Path("/proc/sys/kernel/random/boot_id")


def boot_id() -> bytes:
    """Return 16 bytes that change whenever the machine reboots.

    If the kernel provides no boot id, every call returns a new value. Each open then looks like one
    after a reboot, which may empty a store unnecessarily but is safe.
    A lack of descriptors must not pass for a reboot, so it raises `StorageUnavailable`.
    """
    try:
        return uuid.UUID(_SOURCE.read_text().strip()).bytes
    except (OSError, ValueError) as error:
        if is_shortage(error):
            raise StorageUnavailable(f"{_SOURCE} cannot be read: {error}") from error
        return os.urandom(16)


_logger = logging.getLogger(__name__)

#: The warning for a store that a reboot has invalidated.
RECREATED_WARNING: Final = (
    '%s was open with sync="os" when the machine stopped; what it holds cannot be trusted, and it takes a '
    "new store id: this node joins its groups as a new replica"
)


def claim(
    engine: Engine, peer: bytes, url: str, sync: SyncMode, path: Path | None
) -> tuple[StoreRecord, Watermark | None]:
    """Check that a store belongs to this node, or stamp an empty one. Return its record and watermark.

    Args:
        engine: The open and synced engine.
        peer: The node's id.
        url: The store's URL, for messages.
        sync: The store's sync mode.
        path: The watermark's path, or None if the store has no watermark.

    Raises:
        StorageMismatch: The store belongs to another node, or the watermark to another store.
        CorruptEntry: The engine's contents contradict the watermark.
    """
    watermark = Watermark.open(path) if path is not None else None
    try:
        if watermark is not None:
            watermark.sync()
        blob = engine.meta(STORE_KEY)
        if watermark is not None and _was_unsynced_at_reboot(watermark.header):
            with suppress(CorruptEntry):  # The reboot may have corrupted the record too.
                _check_peer(store_record.decode(blob or b"", url=url), peer, url)
            return _recreate_store(engine, peer, url, sync, watermark, path)
        if blob is None:
            return _stamp_new_store(engine, peer, url, sync, watermark, path)
        record = store_record.decode(blob, url=url)
        _check_store(record, peer, watermark, path, url)
        if watermark is not None:
            previous = watermark.header
            header = _header(record, sync)._replace(
                write_epoch=previous.write_epoch, open_epoch=previous.open_epoch
            )
            if header != watermark.header:
                watermark.write_header(header)
    except BaseException:
        if watermark is not None:
            watermark.close()
        raise
    return record, watermark


def read_owner(engine: Engine, url: str) -> bytes:
    """Return the id of the node that a store belongs to.

    Raises:
        StorageUnavailable: The engine holds no store.
        CorruptEntry: The store's record is missing or corrupt.
    """
    blob = engine.meta(STORE_KEY)
    if blob is not None:
        return store_record.decode(blob, url=url).peer
    if engine.logs():
        raise CorruptEntry(0, "the store holds logs, but its own record is gone", url=url)
    raise StorageUnavailable("there is no store", url=url)


def require_not_invalidated(path: Path, url: str) -> None:
    """Refuse a store that opening would empty, because a tool that only reads must not cause that.

    Args:
        path: The watermark's path.
        url: The store's URL, for messages.

    Raises:
        StorageUnavailable: The store was open with ``sync=os`` when the machine stopped.
        CorruptEntry: The watermark is corrupt.
    """
    watermark = Watermark.open(path)
    if watermark is None:
        return
    watermark.close()
    if _was_unsynced_at_reboot(watermark.header):
        raise StorageUnavailable(
            'it was open with sync="os" when the machine stopped, so what it holds may be any mixture of '
            "old and new; the next start of its node empties it and joins as a new replica",
            url=url,
        )


def is_invalidated_by_reboot(path: Path, peer: bytes, url: str) -> bool:
    """Return True if the watermark shows that the machine stopped while this store had unsynced
    writes.

    Raises:
        StorageMismatch: It does, and the store belongs to another node.
        CorruptEntry: The watermark is corrupt.
    """
    # Every group of a store asks, so the marks of all their logs are read only if it matters.
    watermark = Watermark.open(path, header_only=True)
    if watermark is None:
        return False
    watermark.close()
    header = watermark.header
    if not _was_unsynced_at_reboot(header) or not any(header.peer):
        # An older watermark does not name the owner. `claim` then reads it from the store.
        return False
    if (complete := Watermark.open(path)) is not None:
        complete.close()
    _check_peer(StoreRecord.new(header.store, header.peer, url), peer, url)
    return True


def _header(record: StoreRecord, sync: SyncMode) -> Header:
    # With full sync the boot id is irrelevant. Leaving it out avoids rewriting the header at every
    # open.
    unsynced = sync is SyncMode.OS
    boot = boot_id() if unsynced else bytes(16)
    return Header(record.store, sync, boot, clean=not unsynced, peer=record.peer)


def _was_unsynced_at_reboot(header: Header) -> bool:
    """Return True if the machine rebooted while a store with ``sync=os`` was open."""
    return header.sync is SyncMode.OS and not header.clean and header.boot != boot_id()


def _stamp_new_store(
    engine: Engine,
    peer: bytes,
    url: str,
    sync: SyncMode,
    watermark: Watermark | None,
    path: Path | None,
) -> tuple[StoreRecord, Watermark | None]:
    """Stamp an empty engine. The watermark is created first, as a stamped store without one is refused."""
    if engine.logs():
        raise CorruptEntry(0, "the store holds logs, but its own record is gone", url=url)
    if watermark is not None and watermark.has_marks:
        raise CorruptEntry(
            1,
            f"the store is empty, but its watermark {path} says that it held acknowledged entries or votes; "
            f"restore the store, or remove that file and run `mosaik log reset --data-dir DIR` to begin as a "
            "new replica",
            url=url,
        )
    record = StoreRecord.new(os.urandom(STORE_ID_SIZE), peer, url)
    if watermark is not None:
        watermark.close()
    new_watermark = Watermark.create(path, _header(record, sync)) if path is not None else None
    try:
        engine.commit([Change(log=STORE_KEY, meta=store_record.encode(record))])
    except BaseException:
        if new_watermark is not None:
            new_watermark.close()
        raise
    return record, new_watermark


def _recreate_store(
    engine: Engine,
    peer: bytes,
    url: str,
    sync: SyncMode,
    watermark: Watermark,
    path: Path | None,
) -> tuple[StoreRecord, Watermark]:
    """Empty an invalidated store and give it a new id."""
    if path is None:
        raise InternalError("a watermark is open, but its path is unknown")
    _logger.warning(RECREATED_WARNING, url)
    record = StoreRecord.new(os.urandom(STORE_ID_SIZE), peer, url)
    emptied = [
        Change(log=key, drop=True, meta=_emptied(engine, key, record, url))
        for key in engine.logs()
        if key != STORE_KEY
    ]
    engine.commit([Change(log=STORE_KEY, meta=store_record.encode(record)), *emptied])
    engine.sync()
    # If the process crashes before the new watermark exists, the old header makes the next open
    # repeat this.
    watermark.close()
    return record, Watermark.create(path, _header(record, sync))


def _emptied(engine: Engine, key: bytes, record: StoreRecord, url: str) -> bytes:
    """Return the encoded record of an emptied log. If the old one is unreadable, return b"" to delete it."""
    try:
        old = log_record.decode(engine.meta(key) or b"", url=url)
    except StorageError as error:
        _logger.warning("%s: the record of log %s is removed: %s", url, short(key), error)
        return b""
    return log_record.encode(reset_log_record(old, record.store))


def new_log_record(identity: LogIdentity, store: bytes, replaces: bytes = b"") -> LogRecord:
    """Return the record of an empty log with a new store id, a successor of ``replaces`` if given."""
    random = os.urandom(STORE_ID_SIZE)
    hard_state = HardState(store=next_store_id(replaces, random) if replaces else random)
    return LogRecord(store=store, identity=identity, hard_state=hard_state)


def reset_log_record(old: LogRecord, store: bytes, replaces: bytes = b"") -> LogRecord:
    """Return the record of an empty log that replaces ``old``.

    A log that was used gets revision 1, so that `is_unused` stays False for it.
    """
    return replace(
        new_log_record(old.identity, store, replaces), revision=0 if is_unused(old) else 1
    )


def is_unused(record: LogRecord) -> bool:
    """Return True if no entry, term, vote or bootstrap proposal was ever written to this log."""
    return record == LogRecord(
        record.store, record.identity, HardState(store=record.hard_state.store)
    )


def _check_store(
    record: StoreRecord, peer: bytes, watermark: Watermark | None, path: Path | None, url: str
) -> None:
    _check_peer(record, peer, url)
    if path is None:
        return
    if watermark is None:
        raise CorruptEntry(
            0,
            (
                f"its watermark {path} is missing, so it is unknown what was acknowledged; "
                "restore it together with the store, or remove the store and run `mosaik log "
                "reset --data-dir DIR` to let this node join as a new replica"
            ),
            url=url,
        )
    if watermark.header.store != record.store:
        raise StorageMismatch(
            f"the watermark {path} belongs to store {watermark.header.store.hex()}, not to "
            f"{record.store.hex()}; restore both from the same backup",
            part="store",
            url=url,
        )


def _check_peer(record: StoreRecord, peer: bytes, url: str) -> None:
    if record.peer != peer:
        raise StorageMismatch(
            f"this store belongs to node {short(record.peer)}, not to {short(peer)}; give each node a "
            f"store of its own, or this node its old key",
            part="peer",
            url=url,
        )


def plain_identity(identity: LogIdentity) -> LogIdentity:
    """Convert an identity to built-in types. Drivers and codecs reject the subclasses of bytes."""
    return LogIdentity(
        group=bytes(identity.group),
        peer=bytes(identity.peer),
        key=bytes(identity.key),
        components=dict(identity.components),
    )


def check_identity(identity: LogIdentity, record: StoreRecord, url: str) -> None:
    """Check that a log's identity is well formed and names the store's node.

    Raises:
        StorageMismatch: The identity names another node.
        ValueError: An id has the wrong length, or the group id is the reserved one.
    """
    for name, value in (("group", identity.group), ("peer", identity.peer), ("key", identity.key)):
        if len(value) != DIGEST_SIZE:
            raise ValueError(f"the {name} of a log has {DIGEST_SIZE} bytes, not {len(value)}")
    if identity.group == STORE_KEY:
        raise ValueError("32 zero bytes are not a group")
    if identity.peer != record.peer:
        raise StorageMismatch(
            f"this store belongs to node {short(record.peer)}; node {short(identity.peer)} asks for a "
            f"log in it",
            part="peer",
            url=url,
        )


def check_components(requested: LogIdentity, stored: LogIdentity, url: str) -> None:
    """Check a requested identity against a stored one.

    The same key and machine with other components mean that an existing group's settings have changed.

    Raises:
        StorageMismatch: They conflict. The message names the component, both values and the remedy.
    """
    if requested.group == stored.group:
        if requested.key != stored.key:
            raise StorageMismatch(
                f"the log of group {short(requested.group)} was made with another key",
                part="key",
                url=url,
            )
        return
    if (requested.key, requested.machine) != (stored.key, stored.machine):
        return
    part, old, new = _difference(stored.components, requested.components)
    online = ""
    if part in Timeouts.__struct_fields__:
        online = f" and change it in the running group with `await group.reconfigure({part}=...)`"
    raise StorageMismatch(
        f"this store holds the log of group {short(stored.group)} under the same key, and "
        f"{_describe_change(part, old, new)}. Restore the old value{online}, or stop every node that "
        f"has a log with the old value and run `mosaik log rebind` on it",
        part=part,
        url=url,
    )


def check_supplied_log(requested: LogIdentity, supplied: LogIdentity, url: str) -> None:
    """Check that a log which the application opened itself belongs to this node and group.

    Raises:
        StorageMismatch: It does not. The message names what differs.
    """
    check_components(requested, supplied, url)
    for part in ("peer", "group"):
        expected, actual = getattr(requested, part), getattr(supplied, part)
        if expected != actual:
            raise StorageMismatch(
                f"the supplied log belongs to {part} {short(actual)}, not to "
                f"{short(expected)}; pass the store to the group instead, which opens or "
                "creates the right log",
                part=part,
                url=url,
            )


def _describe_change(part: str, old: str, new: str) -> str:
    """Describe how a component of the group id changed. An empty value means that it is not set."""
    kind, _, number = part.partition(".")
    if kind == "ticket" and number.isdecimal():
        # The value is a hash, which tells the reader nothing.
        change = "changed" if old and new else "added" if new else "removed"
        return f"a ticket validator ({part}) has been {change} since the log was created"
    before, after = (repr(value) if value else "not set" for value in (old, new))
    return f"{part} was {before} and now is {after}"


def _difference(old: Mapping[str, str], new: Mapping[str, str]) -> tuple[str, str, str]:
    for part in [*old, *(name for name in new if name not in old)]:
        before, after = old.get(part, ""), new.get(part, "")
        if before != after:
            return part, before, after
    return "the group's id", "another", "not what these components gave then"
