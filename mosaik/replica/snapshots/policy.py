"""`SnapshotPolicy`: when a node takes snapshots, how many it keeps, and where."""

from dataclasses import dataclass, replace
from typing import Final, Self

from mosaik._util.overrides import Overrides
from mosaik.errors import ConfigError
from mosaik.storage.snapshots import SnapshotStore
from mosaik.storage.url import StorageURL

_MAX_KEEP: Final = 100
_MAX_INT: Final = 2**63 - 1


@dataclass(frozen=True, kw_only=True, repr=False)
class SnapshotPolicy(Overrides):
    """When this node takes snapshots, how many it keeps, and where (thesis §5.1).

    The policy is local. It is not part of the group id, so members may differ. In a group, a setting
    that is not passed has the value of the node's `[snapshots]` section.

    A snapshot is due when the entries applied since the last one reach `entries` or `size`, and
    take `log_ratio` times the bytes of that snapshot before compression. A large state is therefore
    rewritten less often than a small one. A member also takes a snapshot whenever the leader does,
    so that their states can be compared, unless its `entries` or `size` is larger than the leader's.

    A `Machine`'s entries are slow to replay. So unless its rows are in a file, up to 512 bytes of
    each count four times. Its log still reaches back as far as it would without that.

    Attributes:
        entries: The number of applied entries after which a snapshot is due.
        size: The bytes of applied entries after which a snapshot is due.
        log_ratio: How many times the last snapshot's size the entries since must reach, at least 1. A
            higher one rewrites a large state less often, for a longer log and slower restarts. Set it on
            every member, because they follow the leader's snapshots.
        keep: The number of snapshots to keep. Once there are that many, the log is pruned up to the
            oldest. The rest of the log serves slow followers, and lets the node start from an older
            snapshot if the newest is corrupt.
        url: The snapshot store: `file`, `file:///absolute/path`, `memory` or `s3://bucket/prefix`.
            The default is the node's `[snapshots] url`. Without one, it is the data directory. A
            log in memory ignores it, and keeps its snapshots in memory.
        store: A `SnapshotStore` to use instead of `url`. The caller closes it.
        rate: The most bytes per second that this node sends to members that download a snapshot.
        enabled: If False, only `Group.snapshot` prunes the log. The node still receives, restores
            and serves snapshots, and takes one for a member that has lost its own.

    Raises:
        ConfigError: A value has the wrong type or is out of range, or both `url` and `store` are set.
    """

    entries: int = 50_000
    size: int = 16 * 1024 * 1024
    log_ratio: float = 1
    keep: int = 2
    url: str | None = None
    store: SnapshotStore | None = None
    rate: int = 64 * 1024 * 1024
    enabled: bool = True

    def __post_init__(self, _passed: frozenset[str]) -> None:
        for name in ("entries", "size", "keep", "rate"):
            _require_count(name, getattr(self, name), _MAX_KEEP if name == "keep" else _MAX_INT)
        _require_number("log_ratio", self.log_ratio, 1)
        _require_type("enabled", self.enabled, bool, "True or False")
        if self.url is not None:
            _require_type("url", self.url, str, "a string; pass an instance as store=")
            if self.url.startswith(("/", ".", "~")):
                example = self.url if self.url.startswith("/") else "/absolute/path"
                raise ConfigError(
                    f"the snapshot url {self.url!r} is a path; write a directory as file://{example}"
                )
            StorageURL.parse(self.url)
        if self.store is not None:
            _require_type("store", self.store, SnapshotStore, "an instance of a SnapshotStore")
            if self.url is not None:
                raise ConfigError("a snapshot policy takes url or store, but not both")

    def with_default_url(self, url: str | None) -> Self:
        """Return a copy that keeps its snapshots at `url`, or this policy if it already names a store."""
        return replace(self, url=url) if self.url is None and self.store is None else self

    def __repr__(self) -> str:
        url = self.store.url if self.store is not None else self.url
        return (
            f"SnapshotPolicy(entries={self.entries}, size={self.size}, log_ratio={self.log_ratio}, "
            f"keep={self.keep}, "
            f"url={url and StorageURL.redact(url)!r}, rate={self.rate}, enabled={self.enabled})"
        )


def _require_count(name: str, value: object, most: int) -> None:
    if isinstance(value, bool) or not isinstance(value, int) or not 1 <= value <= most:
        bounds = "of at least 1" if most == _MAX_INT else f"from 1 to {most}"
        raise ConfigError(f"the snapshot setting {name} must be an integer {bounds}, not {value!r}")


def _require_number(name: str, value: object, least: int) -> None:
    if (
        isinstance(value, bool)
        or not isinstance(value, int | float)
        or not least <= value <= _MAX_INT
    ):
        raise ConfigError(
            f"the snapshot setting {name} must be a number, finite and at least {least}, not {value!r}"
        )


def _require_type(name: str, value: object, kind: type, expected: str) -> None:
    if isinstance(value, type) or not isinstance(value, kind):
        raise ConfigError(
            f"the snapshot setting {name} is a {type(value).__name__}, but must be {expected}"
        )
