"""Planted bugs in closing, verifying and opening stores, and in their identity checks."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from mosaik.errors import StorageClosed, StorageFull
from mosaik.primitives.hard_state import HardState
from mosaik.storage import LogIdentity
from mosaik.storage.backends.lmdb.engine import LmdbEngine
from mosaik.storage.store import catalog, open, ownership
from mosaik.storage.store import store as store_module
from mosaik.storage.store.format import metadata
from mosaik.storage.store.format.metadata import RecordCodec, log_record
from mosaik.storage.store.format.watermark import Mark, Watermark
from mosaik.storage.store.pool import SharedStore
from mosaik.storage.store.store import EngineStore

from .bug import Original, found_by

__all__: list[str] = []


@found_by("READ-02", "get on a closed store should", (SharedStore, "close"))
def a_closed_store_stays_open(*_: object) -> None:
    """Do nothing."""


@found_by("READ-02", "should raise StorageClosed, but raised", (EngineStore, "_require_usable"))
def a_closed_store_raises_what_happens(of: Original, *given: Any) -> Any:
    try:
        return of(*given)
    except StorageClosed as error:
        raise AttributeError("'NoneType' object has no attribute 'rows'") from error


@found_by("READ-02", "it is closed already", (SharedStore, "close"))
def closing_twice_is_a_mistake(of: Original, store: SharedStore) -> None:
    if store._opened is None:
        raise StorageClosed("it is closed already")
    of(store)


@found_by("READ-03", "reported the progress []", (store_module, "verify"))
def verify_tells_nothing(of: Original, log: Any, url: str, _: object) -> None:
    of(log, url)


@found_by("READ-04", "the description changed", (EngineStore, "describe"))
def the_description_follows_the_content(of: Original, store: EngineStore) -> Any:
    return replace(of(store), settings={"logs": str(len(store.logs()))})


@found_by("READ-05", "entry 6 cannot follow 0", (open, "share"))
def openings_are_not_shared(
    _: Original, _key: str, _options: object, open_: Callable[[], Any], **_named: object
) -> Any:
    return open_()


@found_by("ERR-08", "were accepted into a map", (LmdbEngine, "commit"))
def a_full_map_is_not_told(of: Original, *given: Any) -> None:
    with suppress(StorageFull):
        of(*given)


_IDENTITY = (store_module, "check_identity")
_PARTS = (store_module, "check_components")
_PARTS_OF_OTHERS = (catalog, "check_components")
_STORE = (ownership, "_check_store")


@found_by("IDENT-02", "another node's store", _STORE, _IDENTITY, _PARTS)
@found_by("IDENT-03", "opening a log for another node", _IDENTITY)
@found_by("IDENT-04", "different components", _PARTS, _PARTS_OF_OTHERS)
@found_by("IDENT-06", "replaced with another node's files", _STORE, _IDENTITY, _PARTS)
def nobody_compares(*_: object) -> None:
    """Accept any identity."""


@found_by("IDENT-04", "the error says", (ownership, "_difference"))
def another_parameter_is_named(*_: object) -> tuple[str, str, str]:
    return "machine", "0.5", "0.25"


@found_by("IDENT-05", "a different key", (store_module, "check_components"))
def keys_are_not_compared(of: Original, asked: LogIdentity, stored: LogIdentity, url: str) -> None:
    if asked.group != stored.group:
        of(asked, stored, url)


@found_by("IDENT-07", "40 entries were acknowledged", (Watermark, "mark"))
def the_watermark_is_not_looked_at(*_: object) -> Mark:
    return Mark()


@found_by("IDENT-08", "a newer format", (RecordCodec, "decode"))
def formats_are_not_compared(of: Original, codec: Any, blob: bytes, **named: Any) -> Any:
    body = blob[metadata._HEAD.size :]
    old = metadata._HEAD.pack(metadata.FORMAT, metadata._checksum(metadata.FORMAT, body)) + body
    return of(codec, old, **named)


@found_by("IDENT-09", "after a reboot", (ownership, "_was_unsynced_at_reboot"))
def the_start_of_the_machine_is_not_compared(*_: object) -> bool:
    return False


@found_by(
    "IDENT-09", "kept its store id", (open, "is_invalidated_by_reboot"), (ownership, "_emptied")
)
def an_emptied_log_keeps_its_store_id(of: Original, *given: Any) -> Any:
    if of.__name__ == "is_invalidated_by_reboot":
        # Act as if the watermark named no owner, so that the store is emptied, not removed.
        return False
    engine, key, *_ = given
    old = log_record.decode(engine.meta(key), url="")
    fresh = log_record.decode(of(*given), url="")
    kept = HardState(store=old.hard_state.store)
    return log_record.encode(replace(fresh, hard_state=kept))
