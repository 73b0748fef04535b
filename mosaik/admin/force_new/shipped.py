"""Compare a recovery plan with the continuous backup, which is ahead of a survivor that was down.

The backup holds only committed entries. So those that the chosen store lacks were probably acknowledged.
"""

from contextlib import aclosing

from msgspec.structs import replace

from mosaik.admin.force_new.plan import RecoveryPlan
from mosaik.admin.progress import warn
from mosaik.admin.snapshots import run_blocking
from mosaik.errors import MosaikError
from mosaik.primitives.encryption import keys_in_use
from mosaik.primitives.position import Cursor
from mosaik.primitives.run import Entries
from mosaik.storage.backup.continuous.bucket import Bucket, open_bucket
from mosaik.storage.backup.continuous.names import BackupObject, Chain
from mosaik.storage.backup.format import LogHeader


def compare_with_backup(plan: RecoveryPlan, url: str) -> RecoveryPlan:
    """Warn if the backup at ``url`` is newer, and return the plan with the loss that it shows. Blocks.

    A backup that cannot be read only causes a warning, because it may be lost along with the voters.
    """
    try:
        return run_blocking(lambda: _compare(plan, url))
    except MosaikError as error:
        warn(
            f"the plan was not compared with the continuous backup, which may be newer: {error}. "
            "If you can make it readable, plan again"
        )
        return plan


async def _compare(plan: RecoveryPlan, url: str) -> RecoveryPlan:
    chain = Chain.of(bytes.fromhex(plan.group), bytes.fromhex(plan.cluster_id), ())
    bucket = open_bucket(url, keys_in_use().keys)
    try:
        own = [it for it in await bucket.list(chain.group) if it.chain.cluster == chain.cluster]
        newest = max(own, key=lambda each: each.last, default=None)
        if newest is None or not await _is_ahead(bucket, newest, plan.position):
            return plan
    finally:
        await bucket.close()
    warn(
        f"THE CONTINUOUS BACKUP IS NEWER than the chosen store: {bucket.url} ends at {newest.end}. "
        "This plan loses commands that the backup holds. To keep them, set the data directories aside, "
        f"and pass that URL to `mosaik log restore --new-cluster --group {chain.group} "
        f"--cluster {chain.cluster}` instead"
    )
    first = plan.position.index + 1
    last = max(newest.last, plan.lost_indexes[1] if plan.lost_indexes else 0)
    return replace(plan, complete=False, lost_indexes=(first, last) if first <= last else None)


async def _is_ahead(bucket: Bucket, stored: BackupObject, end: Cursor) -> bool:
    """Return True if an object has an entry that a log with this end lacks."""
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
