"""What a store can guarantee on this system."""

from typing import Final

from mosaik._system.prctl import IS_LINUX
from mosaik._system.syncs import NEEDS_FULL_SYNC
from mosaik.storage.contract import Capability

#: The guarantees of an engine whose syncs may not reach the medium.
WITHOUT_SYNC: Final = frozenset(Capability) - {Capability.POWER_SAFE, Capability.SYNC_FAILURE_SAFE}
#: The guarantees of an engine whose syncs do. What a failed sync leaves behind is known only for Linux.
WITH_SYNC: Final = frozenset(Capability) if IS_LINUX else WITHOUT_SYNC | {Capability.POWER_SAFE}
#: The guarantees of an engine that may call only `fsync`.
WITH_PLAIN_SYNC: Final = WITHOUT_SYNC if NEEDS_FULL_SYNC else WITH_SYNC
