"""The search for a cluster's data in the places that outlive a node's data directory.

A node that has lost its data directory looks new. If all members have, no peer can tell it of their
cluster, but a database server, a snapshot store or a continuous backup still can. Each search returns the
error with which `BootstrapGuard` refuses to bootstrap, or None. None of them keeps the node from
joining a cluster.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from shlex import quote
from typing import Final

from mosaik._util.logging import get_logger
from mosaik._util.pacing import Backoff
from mosaik._util.text import format_some
from mosaik.encoding.digest import short
from mosaik.errors import MosaikError, UnexpectedStore
from mosaik.protocol.identity.config import GroupConfig
from mosaik.replica.log.open import OpenedLog
from mosaik.storage.location import shown_location
from mosaik.storage.snapshots.archive import SnapshotArchive

log = get_logger("mosaik.groups")

type Search = Callable[[], Awaitable[UnexpectedStore | None]]

#: Seconds for the first listing of a store. Each further attempt gets that much more.
_LIST_TIMEOUT: Final = 10.0
#: Seconds between two attempts. The delay doubles up to the maximum.
_MIN_BACKOFF: Final = 0.5
_MAX_BACKOFF: Final = 10.0
#: The start of the remedy in each refusal.
ADVICE: Final = (
    "If that cluster is running, check this node's bootstrap addresses. Otherwise start its nodes with "
    "their data directories, which must persist. If those are lost,"
)


async def search_database(config: GroupConfig, opened: OpenedLog) -> UnexpectedStore | None:
    """Return an error if the database already has another node's log of this group, or else None.

    Only a log with commands counts. The error keeps this node from starting a second cluster.
    """
    if not opened.store.is_remote:
        return None
    logs = await opened.call(partial(opened.store.sibling_logs, config.family))
    if not logs:
        return None
    stores = [f"{shown_location(each.url)} (up to index {each.last_index})" for each in logs]
    url = shown_location(logs[0].url)
    problem = (
        "not bootstrapping a second cluster, because the database already holds this group's log in "
        f"{format_some(stores)}"
    )
    if logs[0].refusal:
        return UnexpectedStore(
            f"{problem}, and {logs[0].refusal}", expected=url, found="an empty log"
        )
    return UnexpectedStore(
        f"{problem}. {ADVICE} run `mosaik log backup {quote(url)} old.backup`, and then, "
        "with one node's configured URL and an empty DIR, "
        "`mosaik log restore old.backup URL --data-dir DIR --new-cluster`. To discard the data instead, "
        f"run `mosaik log reset {quote(url)} --group {short(logs[0].group)}`, and likewise for any "
        "other of these stores",
        expected=url,
        found="an empty log",
    )


async def search_snapshots(
    config: GroupConfig, archive: SnapshotArchive, unlisted: dict[str, str]
) -> UnexpectedStore | None:
    """Return an error if the snapshot store has any node's snapshots of this group, or else None.

    The error keeps this node from starting a second cluster.
    """
    url = archive.store.url
    names = await list_until_answered(config, url, "snapshots", archive.names_of_group, unlisted)
    if not names:
        return None
    return UnexpectedStore(
        f"not bootstrapping a second cluster, because {url} already holds snapshots of this group: "
        f"{format_some(names)}. {ADVICE} restore a backup with `mosaik log restore --new-cluster`. To "
        "start empty instead, move these snapshots away, or set [snapshots] url to another location",
        found="an empty log",
    )


async def search_in_turn(searches: Iterable[Search]) -> UnexpectedStore | None:
    """Run the searches one after another, and return the first error that forbids a bootstrap, or None."""
    for search in searches:
        if (refusal := await search()) is not None:
            return refusal
    return None


async def list_until_answered[T](
    config: GroupConfig,
    url: str,
    section: str,
    call: Callable[[], Awaitable[T]],
    unlisted: dict[str, str],
) -> T:
    """Await ``call``, which lists the store at ``url``, and retry until it succeeds.

    The search must not give up: an outage that destroys all data directories may affect that store
    too. ``section`` is the table of the configuration file that sets the URL. While the attempts fail,
    ``unlisted`` has the class of the last error under that name.
    """
    backoff = Backoff(_MIN_BACKOFF, _MAX_BACKOFF)
    timeout = _LIST_TIMEOUT
    while True:
        try:
            async with asyncio.timeout(timeout):
                listed = await call()
        except Exception as error:  # noqa: BLE001 - a third-party store may raise anything
            unlisted[section] = type(error).__name__
            log.warning(
                "%s: not bootstrapping until %s can be checked for an earlier cluster's %s: %s. "
                "The node retries. To bootstrap without this check, change or remove [%s] url",
                config,
                url,
                section,
                error if isinstance(error, MosaikError) else repr(error),
                section,
            )
        else:
            unlisted.pop(section, None)
            return listed
        timeout += _LIST_TIMEOUT
        await asyncio.sleep(backoff.next())
