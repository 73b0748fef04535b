"""Helpers that create the surviving stores of a group."""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec

from mosaik._system.paths import to_url_path
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import LOG_FORMAT, HardState, LogId, WriteBatch
from mosaik.primitives.membership import (
    Configuration,
    Member,
    Replica,
    Role,
    configuration_codec,
)
from mosaik.storage import open_storage
from tests.cli.stores import corrupt_entries
from tests.storage.stores import require
from tests.storage.support import entries, identity

CLUSTER_ID = b"h" * 32


def replica(number: int) -> Replica:
    return Replica(bytes([number]) * 32, bytes([number]) * 16, 0)


def url_of(directory: Path, number: int) -> str:
    return f"sqlite://{to_url_path(directory)}/{number}.db"


def survivor(
    directory: Path,
    number: int,
    *,
    voters: Sequence[int] = (1, 2, 3),
    learner: Member | None = None,
    count: int = 100,
    term: int = 2,
    url: str = "",
    **changes: Any,
) -> str:
    """Create a store with ``count`` entries, the last ones in ``term``, and return its URL."""
    require("sqlite")
    me, url = replica(number), url or url_of(directory, number)
    members = Configuration(tuple(Member(replica(each), Role.VOTER) for each in voters))
    members = members.with_member(learner) if learner is not None else members
    first = seal(EntryKind.CONFIG, 1, 1, 7, configuration_codec.encode(members), 0)
    second = seal(EntryKind.BOOTSTRAPPED, 2, 1, 7, b"", first.checksum)
    run: list[Entry[Any]] = [first, second]
    end = LogId(1, 2, second.checksum)
    run += entries(count - 2, after=end, term=term, size=50, time_ms=8)
    hard = HardState(
        term=term,
        store=me.store,
        cluster_id=CLUSTER_ID,
        configs=(1,),
        bootstrapped=2,
        log_format=LOG_FORMAT,
        first_command=3,
    )
    hard = msgspec.structs.replace(hard, **changes)
    with closing(open_storage(url, peer=me.peer)) as store:
        log = store.log(identity(peer=me.peer))
        log.write(WriteBatch(hard_state=hard, reset_to=LogId(), entries=run))
    return url


def contents(url: str, number: int) -> tuple[HardState, list[Entry[Any]]]:
    peer = replica(number).peer
    with closing(open_storage(url, peer=peer)) as store:
        log = store.log(identity(peer=peer))
        assert log.suspect is None
        return log.hard_state, list(log.get_range(1, log.last_id.index))


def append_corrupt_tail(
    directory: Path, number: int, *later: Configuration, acknowledged: bool = False
) -> str:
    """Append these configurations and some commands, corrupt them all, and return the store's URL."""
    url, peer = url_of(directory, number), replica(number).peer
    [watermark] = directory.glob(f"{number}*.watermark")
    early = watermark.read_bytes()
    with closing(open_storage(url, peer=peer)) as store:
        log = store.log(identity(peer=peer))
        first, end = log.last_id.index + 1, log.last_id
        run: list[Entry[Any]] = []
        for members in later:
            payload = configuration_codec.encode(members)
            run.append(seal(EntryKind.CONFIG, end.index + 1, 2, 9, payload, end.checksum))
            end = LogId(2, end.index + 1, run[-1].checksum)
        configs = (*log.hard_state.configs, *[entry.index for entry in run])[-2:]
        run += entries(5, after=end, term=2, time_ms=9)
        hard = msgspec.structs.replace(log.hard_state, configs=configs)
        log.write(WriteBatch(hard_state=hard, entries=run))
    if not acknowledged:
        watermark.write_bytes(early)  # the watermark may lag behind acknowledgements
    corrupt_entries(directory / f"{number}.db", *range(first, run[-1].index + 1))
    return url
