"""Which start of the machine this is: what a process left unsynced survives until the next one.

Whose store and whose log it is (rule 9), and whether the store still is what it was (rule 1).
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

from mosaik.errors import (
    CorruptEntry,
    InternalError,
    StorageError,
    StorageMismatch,
    StorageUnavailable,
)
from mosaik.primitives.hard_state import HardState
from mosaik.primitives.ids import DIGEST_SIZE, short
from mosaik.primitives.membership import next_store_id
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

__all__ = [
    "RECREATED_WARNING",
    "boot_id",
    "check_supplied_log",
    "check_identity",
    "check_components",
    "claim",
    "reset_log_record",
    "new_log_record",
    "is_former_identity",
    "is_unused",
    "is_invalidated_by_reboot",
    "plain_identity",
    "read_owner",
    "require_not_invalidated",
]


_SOURCE: Final = Path("/proc/sys/kernel/random/boot_id")


def boot_id() -> bytes:
    """16 bytes that change when the machine restarts.

    Where the kernel does not tell, every call gives another value: then each opening counts as one
    after a restart, which costs a store its content and never an acknowledgement its truth.
    """
    try:
        return uuid.UUID(_SOURCE.read_text().strip()).bytes
    except (OSError, ValueError):
        return os.urandom(16)


_logger = logging.getLogger(__name__)

#: What is said of a store that the machine's stop made worthless.
RECREATED_WARNING: Final = (
    '%s was open with sync="os" when the machine stopped; what it holds cannot be trusted, and it takes a '
    "new store id: this node joins its groups as a new replica"
)

#: Settings that were part of the group id in stores written by earlier versions.
_FORMER_PARTS: Final = frozenset(
    {"bootstrap_expect", "max_voters", "dead_voter_timeout", "on_lost_history"}
)


def claim(
    engine: Engine, peer: bytes, url: str, sync: SyncMode, path: Path | None
) -> tuple[StoreRecord, Watermark | None]:
    """Recognises the store as this node's, or makes a new one this node's.

    Args:
        engine: open and settled.
        path: of the watermark; None for a store without files.

    Raises:
        StorageMismatch: it is another node's, or the watermark is another store's.
        CorruptEntry: engine and watermark contradict each other.
    """
    watermark = Watermark.open(path) if path is not None else None
    try:
        if watermark is not None:
            watermark.sync()
        blob = engine.meta(STORE_KEY)
        if watermark is not None and _was_unsynced_at_reboot(watermark.header):
            with suppress(CorruptEntry):  # the record may be any mixture, too
                _check_peer(store_record.decode(blob or b"", url=url), peer, url)
            return _renew(engine, peer, url, sync, watermark, path)
        if blob is None:
            return _make(engine, peer, url, sync, watermark, path)
        record = store_record.decode(blob, url=url)
        _check_store(record, peer, watermark, path, url)
        if watermark is not None:
            known = watermark.header
            header = _header(record, sync)._replace(epoch=known.epoch, opened=known.opened)
            if header != watermark.header:
                watermark.write_header(header)
    except BaseException:  # whatever it was, the file is closed
        if watermark is not None:
            watermark.close()
        raise
    return record, watermark


def read_owner(engine: Engine, url: str) -> bytes:
    """The id of the node that a store belongs to.

    Raises:
        StorageUnavailable: no store was ever made there. `CorruptEntry`: its record is gone or damaged.
    """
    blob = engine.meta(STORE_KEY)
    if blob is not None:
        return store_record.decode(blob, url=url).peer
    if engine.logs():
        raise CorruptEntry(0, "the store holds logs, but its own record is gone", url=url)
    raise StorageUnavailable("there is no store", url=url)


def require_not_invalidated(path: Path, url: str) -> None:
    """Refuses a store that the next opening would empty, since whoever only wants to look must not.

    Raises:
        StorageUnavailable: it was open without syncs when the machine stopped.
        CorruptEntry: its watermark is damaged.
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
    """Whether this node's store was open without syncs when the machine stopped, as its watermark says.

    Raises:
        StorageMismatch: so it was, and is another node's.
        CorruptEntry: its watermark is damaged.
    """
    watermark = Watermark.open(path)
    if watermark is None:
        return False
    watermark.close()
    header = watermark.header
    if not _was_unsynced_at_reboot(header) or not any(header.peer):
        return False  # the store itself says whose it is, if an older mosaik wrote the watermark
    _check_peer(StoreRecord(header.store, header.peer, url), peer, url)
    return True


def _header(record: StoreRecord, sync: SyncMode) -> Header:
    # With full sync nothing depends on the boot, so that slot is written once and not per opening.
    unsynced = sync is SyncMode.OS
    boot = boot_id() if unsynced else bytes(16)
    return Header(record.store, sync, boot, clean=not unsynced, peer=record.peer)


def _was_unsynced_at_reboot(header: Header) -> bool:
    """The machine restarted under a process that had not synced."""
    return header.sync is SyncMode.OS and not header.clean and header.boot != boot_id()


def _make(
    engine: Engine,
    peer: bytes,
    url: str,
    sync: SyncMode,
    watermark: Watermark | None,
    path: Path | None,
) -> tuple[StoreRecord, Watermark | None]:
    """Stamps an empty engine. The watermark comes first: a stamped store without one is refused."""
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
    record = StoreRecord(os.urandom(STORE_ID_SIZE), peer, url)
    if watermark is not None:
        watermark.close()
    fresh = Watermark.create(path, _header(record, sync)) if path is not None else None
    try:
        engine.commit([Change(log=STORE_KEY, meta=store_record.encode(record))])
    except BaseException:  # as above
        if fresh is not None:
            fresh.close()
        raise
    return record, fresh


def _renew(
    engine: Engine,
    peer: bytes,
    url: str,
    sync: SyncMode,
    watermark: Watermark,
    path: Path | None,
) -> tuple[StoreRecord, Watermark]:
    """Makes the store a new one: what it held may be any mixture of old and new."""
    if path is None:
        raise InternalError("a watermark was read from nowhere")
    _logger.warning(RECREATED_WARNING, url)
    record = StoreRecord(os.urandom(STORE_ID_SIZE), peer, url)
    emptied = [
        Change(log=key, drop=True, meta=_emptied(engine, key, record, url))
        for key in engine.logs()
        if key != STORE_KEY
    ]
    engine.commit([Change(log=STORE_KEY, meta=store_record.encode(record)), *emptied])
    engine.sync()
    # Until this is done the old header says that the store is to be made anew, and it will be.
    watermark.close()
    return record, Watermark.create(path, _header(record, sync))


def _emptied(engine: Engine, key: bytes, record: StoreRecord, url: str) -> bytes:
    """The record of a log without what it held; empty, so that it is removed, when it cannot be read."""
    try:
        old = log_record.decode(engine.meta(key) or b"", url=url)
    except StorageError as error:
        _logger.warning("%s: the record of log %s is removed: %s", url, short(key), error)
        return b""
    return log_record.encode(reset_log_record(old, record.store))


def new_log_record(identity: LogIdentity, store: bytes, replaces: bytes = b"") -> LogRecord:
    """An empty log with a new store id, which is a successor of ``replaces`` if that is given."""
    random = os.urandom(STORE_ID_SIZE)
    hard_state = HardState(store=next_store_id(replaces, random) if replaces else random)
    return LogRecord(store=store, identity=identity, hard_state=hard_state)


def reset_log_record(old: LogRecord, store: bytes, replaces: bytes = b"") -> LogRecord:
    """Like `new_log_record`, in place of ``old``. Its revision keeps a used log from passing for unused."""
    return replace(
        new_log_record(old.identity, store, replaces), revision=0 if is_unused(old) else 1
    )


def is_unused(record: LogRecord) -> bool:
    """Whether a record is as `new_log_record` made it: no entry, term, vote or proposal was ever written."""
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
            f"its watermark {path} is missing, so what was acknowledged cannot be told; restore it "
            f"together with the store, or remove the store and run `mosaik log reset --data-dir DIR` to let "
            "this node join as a new replica",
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
    """The identity in the types that drivers and codecs take; ids are subclasses of bytes."""
    return LogIdentity(
        group=bytes(identity.group),
        peer=bytes(identity.peer),
        key=bytes(identity.key),
        components=dict(identity.components),
    )


def check_identity(identity: LogIdentity, record: StoreRecord, url: str) -> None:
    """Refuses a log of another node.

    Raises:
        StorageMismatch: the identity's peer is not the store's.
        ValueError: an id of the wrong length.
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


def is_former_identity(stored: LogIdentity, asked: LogIdentity) -> bool:
    """Whether ``stored`` is the identity that an earlier version gave to the group of ``asked``."""
    former = stored.components.keys() >= _FORMER_PARTS
    return (
        former and stored.key == asked.key and _comparable(stored, asked) == dict(asked.components)
    )


def _comparable(stored: LogIdentity, asked: LogIdentity) -> dict[str, str]:
    """The stored parts, without those that are no longer part of the group id."""
    dropped = _FORMER_PARTS - asked.components.keys()
    return {name: value for name, value in stored.components.items() if name not in dropped}


def check_components(asked: LogIdentity, stored: LogIdentity, url: str) -> None:
    """Refuses to take one group for another: the same key with other parts is the old group, changed.

    Raises:
        StorageMismatch: names the part, the old and the new value, and the cure.
    """
    if asked.group == stored.group:
        if asked.key != stored.key:
            raise StorageMismatch(
                f"the log of group {short(asked.group)} was made with another key",
                part="key",
                url=url,
            )
        return
    if asked.key != stored.key:
        return
    part, old, new = _difference(_comparable(stored, asked), asked.components)
    if part == "machine":
        raise StorageMismatch(
            f"this store holds the log of group {short(stored.group)} under the same key and for another "
            f"state machine (signature {old[:10]}, now {new[:10]}). Another group needs another key; if this "
            f"machine is the old one's successor and reads its commands, run `mosaik log rebind` at every "
            f"node while it is stopped",
            part=part,
            url=url,
        )
    raise StorageMismatch(
        f"this store holds the log of group {short(stored.group)} under the same key, and {part} was "
        f"{old!r} and now is {new!r}. Restore the old value, or stop every node that has a log with "
        f"the old value and run `mosaik log rebind` on it",
        part=part,
        url=url,
    )


def check_supplied_log(asked: LogIdentity, given: LogIdentity, url: str) -> None:
    """Refuses a log that somebody opened for another node or group.

    Raises:
        StorageMismatch: names the part that differs.
    """
    check_components(asked, given, url)
    for part in ("peer", "group"):
        wanted, found = getattr(asked, part), getattr(given, part)
        if wanted != found:
            raise StorageMismatch(
                f"the log that was given is that of {part} {short(found)}, not of {short(wanted)}; give "
                f"the group its store, which finds or makes the right log",
                part=part,
                url=url,
            )


def _difference(old: Mapping[str, str], new: Mapping[str, str]) -> tuple[str, str, str]:
    for part in [*old, *(name for name in new if name not in old)]:
        before, after = old.get(part, ""), new.get(part, "")
        if before != after:
            return part, before, after
    return "the group's id", "another", "not what these parts gave then"
