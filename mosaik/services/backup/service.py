"""Building and finding a group's `Shipper`. A group without a continuous backup never imports its code."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from mosaik.config import BackupSection
from mosaik.replica.lifecycle import RunningGroup

if TYPE_CHECKING:
    from mosaik.services.backup.shipping.shipper import Shipper

#: Its name in `RunningGroup.services`.
SHIPPER: Final = "shipper"


def prepare_shipper(settings: BackupSection) -> Callable[[RunningGroup], Shipper] | None:
    """Check the backup's URL, and return a function that builds the shipper. Return None without a URL."""
    if settings.url is None:
        return None
    from mosaik.services.backup.bucket.bucket import open_bucket
    from mosaik.services.backup.shipping.shipper import Shipper

    return partial(Shipper, settings=settings, bucket=open_bucket(settings.url))


def shipper_of(running: RunningGroup) -> Shipper | None:
    """Return the group's shipper, if it has a continuous backup."""
    return cast("Shipper | None", running.services.get(SHIPPER))
