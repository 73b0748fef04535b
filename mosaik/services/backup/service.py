"""Builds and finds a group's `Shipper`, the service that uploads its log to the continuous backup.

A group without a continuous backup never imports the shipper's code.
"""

from collections.abc import Callable, MutableMapping
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from mosaik.config import BackupSection
from mosaik.replica.bonds.wire import BackupStatus
from mosaik.replica.lifecycle import RunningGroup

if TYPE_CHECKING:
    from mosaik.services.backup.shipping.shipper import Shipper
    from mosaik.storage.backup.bucket.lister import Lister

#: The name of the backup's `Shipper` in `RunningGroup.services`.
SHIPPER: Final = "shipper"


def prepare_shipper(
    settings: BackupSection, listers: MutableMapping[str, Lister]
) -> Callable[[RunningGroup], Shipper] | None:
    """Check the backup's URL, and return a function that builds the shipper. Return None without a URL.

    ``listers`` has the `Lister` for each backup URL, which the node's groups share.
    """
    if settings.url is None:
        return None
    from mosaik.services.backup.shipping.shipper import Shipper
    from mosaik.storage.backup.bucket.bucket import Bucket, open_bucket

    own = open_bucket(settings.url)
    bucket = Bucket(own.store, lister=listers.setdefault(settings.url, own.lister))
    return partial(Shipper, settings=settings, bucket=bucket)


def shipper_of(running: RunningGroup) -> Shipper | None:
    """Return the group's shipper, if it has a continuous backup."""
    return cast("Shipper | None", running.services.get(SHIPPER))


def describe_backup(running: RunningGroup) -> BackupStatus:
    """Return what this member tells a peer about its backup: how far it reaches, and what was erased.

    A purge (`mosaik.services.purge`) must also erase deleted data from the backups. A member without a backup
    has nothing to erase, so it reports the latest purge as done.
    """
    if (shipper := shipper_of(running)) is None:
        return BackupStatus(erased_index=running.host.applier.sessions.purge.backups_index)
    return shipper.describe_to_peer()
