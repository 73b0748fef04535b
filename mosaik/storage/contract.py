"""The storage contract: what consensus may assume about a log, and how a store describes itself.

Theory of operation
-------------------
A `Store` is one open database. It holds the logs of any number of groups, and only one process has
it open at a time. A `GroupLog` is the log of one group in a store. Every write goes through
`Store.commit`, which writes the batches of several logs in one transaction with one sync. The write
methods of `GroupLog` are shorthands for it.

Every method may block. mosaik calls them on the store's writer thread, never on an event loop.

Terms
-----
- An entry is *sealed* when it is encoded together with its checksum and the checksum of its
  predecessor. Stores keep the sealed bytes unchanged.
- A batch counts as acknowledged once `Store.commit` has returned.
- The *watermark* records how far each log was acknowledged. It is kept outside the database, so
  that a database that silently loses its end is detected. It may lag by about a second.
- Entries are *suspect* if they are unreadable and may have been acknowledged; see
  `GroupLog.suspect`.
- A store is *poisoned* after a write with an unknown outcome. It then refuses all calls until it is
  reopened.

``docs/reference/storage-rules.md`` lists the rules that every backend must follow, and
``mosaik storage check`` tests them.
"""

from collections.abc import Mapping
from enum import StrEnum

import msgspec


class Capability(StrEnum):
    """A guarantee that a backend declares. ``mosaik storage check`` tests each one.

    Attributes:
        KILL_SAFE: Acknowledged batches survive when the process is killed.
        POWER_SAFE: Batches are synced before they are acknowledged, so they survive a power loss.
        SYNC_FAILURE_SAFE: What the store serves when it is reopened after a failed sync survives a
            power loss too. It is declared only together with ``POWER_SAFE``.
        CORRUPTION_DETECTING: Corrupt data is reported and never returned as valid.
        SHARED_SYNC: Batches of several logs are committed with one sync.
    """

    KILL_SAFE = "kill-safe"
    POWER_SAFE = "power-safe"
    SYNC_FAILURE_SAFE = "sync-failure-safe"
    CORRUPTION_DETECTING = "corruption-detecting"
    SHARED_SYNC = "shared-sync"


class Description(msgspec.Struct, frozen=True, kw_only=True):
    """The effective configuration of an open store, as its database reports it.

    Attributes:
        url: The store's URL, with any password hidden.
        engine: The engine's name and version.
        capabilities: The guarantees that the backend declares under these settings.
        settings: The engine's own settings that these guarantees depend on, by name.
    """

    url: str
    engine: str
    capabilities: frozenset[Capability]
    settings: Mapping[str, str] = {}


class LogIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """The group and node that a log belongs to. It is stored with the log and checked at every open.

    Attributes:
        group: The group id, 32 bytes. It identifies the log within the store.
        peer: The node's id, 32 bytes.
        key: An identifier of the group key, 32 bytes, which stays the same when the key is rotated.
        components: The named values from which the group id is derived, in readable form. They let
            an error say which one has changed.
    """

    group: bytes
    peer: bytes
    key: bytes
    # The struct is stored as a map, so this key is part of the store format.
    components: Mapping[str, str] = msgspec.field(default={}, name="parts")

    @property
    def machine(self) -> str:
        """The signature, in hex, that identifies the group's state machine. Empty if it was not recorded."""
        return self.components.get("machine", "")
