"""Check whether the continuous backup has entries that a recovery from the surviving stores would lose.

The backup is ahead of a surviving node that was down. It holds only committed entries, so the entries that
the chosen store lacks were probably acknowledged.
"""

import asyncio
from contextlib import aclosing
from typing import Final

from msgspec.structs import replace

from mosaik.admin.force_new.plan import RecoveryPlan
from mosaik.admin.progress import warn
from mosaik.admin.snapshots import run_blocking
from mosaik.errors import ConfigError, MosaikError, SnapshotUnavailable
from mosaik.primitives.encryption import keys_in_use
from mosaik.primitives.position import Cursor
from mosaik.primitives.run import Entries
from mosaik.storage.backup.bucket.bucket import Bucket, open_bucket
from mosaik.storage.backup.bucket.end_marker import ListingEnd, ShortListing, describe_unmarked
from mosaik.storage.backup.bucket.names import BackupObject, Chain
from mosaik.storage.backup.format import LogHeader

#: Seconds for the listing. A share whose server is lost may never answer.
_LIST_TIMEOUT: Final = 60.0


def compare_with_backup(plan: RecoveryPlan, url: str | None, *, accept_loss: bool) -> RecoveryPlan:
    """Return the recovery plan, updated with the entries that only the backup at ``url`` holds. Blocks.

    Raises:
        ConfigError: The backup cannot be read or is newer than the chosen store, and ``accept_loss`` is
            False.
    """
    if not url:
        if not plan.complete:
            warn(
                "no continuous backup is configured here. If the group has one, it may be newer "
                "than these stores: plan again with --config"
            )
        return plan
    try:
        bucket = open_bucket(url, keys_in_use().keys)
        newer = run_blocking(lambda: _find_newer(plan, bucket))
    except MosaikError as error:
        problem = (
            f"the plan was not compared with the continuous backup, which may be newer: {error}"
        )
        if not accept_loss:
            raise ConfigError(
                f"{problem}. If the backup is lost too, plan again with --ignore-backup"
            ) from error
        warn(problem)
        return plan
    if newer is None:
        return plan
    problem = (
        f"the continuous backup is newer than the surviving stores: {bucket.url} ends at {newer.end}. "
        "A recovery loses commands that it holds. To keep them, set the data directories aside, "
        f"and pass that URL to `mosaik log restore --new-cluster --group {newer.chain.group} "
        f"--cluster {newer.chain.cluster}`"
    )
    if not accept_loss:
        raise ConfigError(f"{problem}. If it cannot be restored, plan again with --ignore-backup")
    warn(problem)
    first = plan.position.index + 1
    last = max(newer.last, plan.lost_indexes[1] if plan.lost_indexes else 0)
    return replace(plan, complete=False, lost_indexes=(first, last) if first <= last else None)


async def _find_newer(plan: RecoveryPlan, bucket: Bucket) -> BackupObject | None:
    """Return the cluster's newest backup object if it has entries that the plan would lose, or else None.

    This closes the bucket.
    """
    chain = Chain.of(bytes.fromhex(plan.group), bytes.fromhex(plan.cluster_id), ())
    try:
        objects, end = await asyncio.wait_for(bucket.list_with_end(chain.group), _LIST_TIMEOUT)
        if end is ListingEnd.EARLY:
            raise ShortListing(bucket.url)
        if end is ListingEnd.UNMARKED and objects:
            warn(describe_unmarked(bucket.url))
        own = [it for it in objects if it.chain.cluster == chain.cluster]
        newest = max(own, key=lambda each: each.last, default=None)
        if newest is None or not await _is_ahead(bucket, newest, plan.position):
            return None
        return newest
    except TimeoutError:
        raise SnapshotUnavailable("the listing has timed out", url=bucket.url) from None
    finally:
        await bucket.close()


async def _is_ahead(bucket: Bucket, stored: BackupObject, end: Cursor) -> bool:
    """Return True if a backup object has an entry that is missing from a log whose last entry is ``end``."""
    if stored.last > end.index:
        return True
    # A longer log of an earlier term ends with entries that were never committed.
    async with aclosing(bucket.read(stored)) as contents:
        async for content in contents:
            if isinstance(content, LogHeader):
                return content.last_id.term > end.term
            if isinstance(content, Entries) and content[-1].term > end.term:
                return True
    return False
