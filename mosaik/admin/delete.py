"""Delete a stopped node's store.

The node's snapshots are kept. So is the manifest, the data directory's record of where each log is stored.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from mosaik.admin.inspect import StoreReport, inspect_store
from mosaik.admin.node_store import node_store_url
from mosaik.errors import StorageFull, StorageLocked, StorageMismatch, StorageUnavailable
from mosaik.primitives.old_release import LEFT_UNCHANGED
from mosaik.storage.data_dir.manifest import Manifest, ManifestEntry
from mosaik.storage.location import same_location
from mosaik.storage.offline import require_file_owner
from mosaik.storage.registry import deleting_storage, locate_storage


class DeletePlan(NamedTuple):
    """The logs and files that deleting a store would remove.

    ``is_current`` is True if the node last ran on this store.
    """

    url: str
    report: StoreReport
    files: Sequence[Path]
    is_current: bool


def delete_store(
    url: str, confirm: Callable[[DeletePlan], None], *, data_dir: Path | None = None
) -> DeletePlan:
    """Delete a store, even an unreadable one, and return what was deleted.

    ``confirm`` is first called with what will be deleted, and may raise to cancel the deletion. The store is
    locked during that call and the deletion. Raises `StorageLocked` if the store is in use.
    """
    url = node_store_url(url, data_dir, discards=True)
    require_file_owner(url, data_dir=data_dir)
    try:
        report = inspect_store(url, data_dir=data_dir)
    except StorageLocked:
        raise
    except (StorageFull, StorageMismatch, StorageUnavailable) as error:
        report = StoreReport(url="", corruption=str(error).partition(LEFT_UNCHANGED)[0])
    entries: list[ManifestEntry] = []
    # No node of this release runs on a directory of an earlier format.
    with suppress(StorageMismatch):
        entries = Manifest(data_dir.absolute()).entries() if data_dir is not None else []
    location = locate_storage(url, data_dir=data_dir)
    with deleting_storage(url, data_dir=data_dir) as deletion:
        is_current = any(same_location(each.url, location) for each in entries if not each.reset)
        plan = DeletePlan(deletion.url, report, deletion.files, is_current)
        confirm(plan)
        deletion.run()
    return plan
