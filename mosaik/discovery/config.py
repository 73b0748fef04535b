"""The settings of discovery, the gossip by which nodes find each other."""

import msgspec

from mosaik.errors import ConfigError


class DiscoveryConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The timing and limits of discovery. All durations are in seconds.

    Attributes:
        announce_interval: The mean time between renewals of this node's entry.
        announce_jitter: The fraction by which each interval randomly varies, in either direction.
        purge_after: The time after which an entry that was not renewed is removed. It must be at
            least twice the longest announce interval, or live nodes would be removed.
        max_time_drift: How far ahead of this node's clock an entry may be dated.
        events_backlog: The number of events queued for a reader of `events()` before the oldest are
            dropped.
        min_neighbours: The node dials known peers until it has this many gossip links.
        max_neighbours: The node refuses incoming gossip links once it has this many. Its own dials,
            of bootstrap addresses and absent group members, can exceed the limit.
        max_peers: The maximum number of entries in the catalog.
        max_bytes: The maximum total size of the entries in the catalog, in bytes.
        dial_timeout: The timeout for connecting to a peer, and for `sync_with`.
        initial_backoff: The delay after the first failed dial of an address. It doubles with each
            failure.
        max_backoff: The upper limit of that delay. For a bootstrap address, it is at most 1.

    Raises:
        ConfigError: A value is out of range.
    """

    announce_interval: float = 45.0
    announce_jitter: float = 0.5
    purge_after: float = 300.0
    max_time_drift: float = 50.0
    events_backlog: int = 100
    min_neighbours: int = 8
    max_neighbours: int = 32
    #: Limit: Peers in the catalog
    #: Value: By default {DiscoveryConfig().max_peers} entries and {DiscoveryConfig().max_bytes:size}
    max_peers: int = 4096
    max_bytes: int = 16 * 1024 * 1024
    dial_timeout: float = 5.0
    initial_backoff: float = 0.1
    max_backoff: float = 15.0

    def __post_init__(self) -> None:
        for field in msgspec.structs.fields(self):
            if field.name != "announce_jitter" and not getattr(self, field.name) > 0:
                raise ConfigError(f"discovery: {field.name} must be above 0")
        if not 0 <= self.announce_jitter < 1:
            raise ConfigError("discovery: announce_jitter must be at least 0 and below 1")
        longest = self.announce_interval * (1 + self.announce_jitter)
        if self.purge_after < 2 * longest:
            raise ConfigError(
                f"discovery: purge_after={self.purge_after:g} would remove live nodes; it "
                f"must be at least {2 * longest:g}, twice the longest announce interval"
            )
        if self.min_neighbours > self.max_neighbours:
            raise ConfigError("discovery: min_neighbours must not exceed max_neighbours")
