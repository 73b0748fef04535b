"""The names of a continuous backup's objects.

A name states which range of which log the object holds.
"""

import re
from typing import Final, NamedTuple

from mosaik.errors import StorageMismatch
from mosaik.primitives.encryption import Keys
from mosaik.primitives.ids import FAMILY_SIZE
from mosaik.storage.backup.point import Moment

#: The format of the names and of the runs.
CONTINUOUS_FORMAT: Final = 1

_PLAIN: Final = "plain"
_FORMAT: Final = re.compile(r"[0-9a-f]{16}-v([0-9]{1,5})-")
_NAME: Final = re.compile(
    rf"([0-9a-f]{{16}})-v{CONTINUOUS_FORMAT}-([0-9a-f]{{16}})-([0-9a-f]{{16}})"
    rf"-([0-9a-f]{{16}}|{_PLAIN})"
    r"-([0-9]{20})-([0-9]{20})-([0-9a-f]{8})-([0-9a-f]{8})-([0-9]{14})-([0-9]{14})\.(base|run)"
)


class Chain(NamedTuple):
    """The identity of one series of backup objects: those of one group, one cluster and one encryption key.

    A cluster is one history of the group's log. A restore, for example, can start a new one.

    Attributes:
        group: The first 16 hex digits of the group id.
        family: The last 16 hex digits of the group id, which depend only on the group key and the machine.
        cluster: The first 16 of the cluster id.
        key: The id of the encryption key, or ``""``.
    """

    group: str
    family: str
    cluster: str
    key: str

    @classmethod
    def of(cls, group: bytes, cluster_id: bytes, keys: Keys) -> Chain:
        """Return the `Chain` for the objects that a member with these ids and encryption keys writes."""
        key = keys[0].id if keys else ""
        return cls(group[:8].hex(), group[-FAMILY_SIZE:].hex(), cluster_id[:8].hex(), key)

    def is_related(self, other: Chain) -> bool:
        """Return True if both chains belong to one group, even if the group's id has changed between them.

        An operator changes the id by rebinding the log, after changing the group's key or parameters. That
        keeps the cluster id, and for new parameters also the ``family``.
        """
        return self.family == other.family or self.cluster == other.cluster

    @property
    def prefix(self) -> str:
        """The start of the names of this chain's objects."""
        ids = f"{self.family}-{self.cluster}-{self.key or _PLAIN}"
        return f"{self.group}-v{CONTINUOUS_FORMAT}-{ids}-"


class BackupObject(NamedTuple):
    """One object of a continuous backup, a base or a run, as its name describes it.

    A *base* is an ordinary backup file of one log: a snapshot and the entries since. A *backup run* holds
    only entries, and is unrelated to `mosaik.primitives.run`. Times are entries' timestamps (log time), in
    Unix milliseconds.

    Attributes:
        after: The index before its first entry. A base also holds the state at this index.
        last: The index of its last entry, or ``after`` if a base has none.
        previous: The log's checksum at ``after``.
        checksum: The log's checksum at ``last``.
        start_ms: The log time of a base's snapshot, or 0 without one; or of a run's first entry.
        end_ms: The log time at ``last``.
    """

    chain: Chain
    after: int
    last: int
    previous: int
    checksum: int
    start_ms: int
    end_ms: int
    is_base: bool

    @property
    def name(self) -> str:
        indices = f"{self.after:020}-{self.last:020}"
        checksums = f"{self.previous:08x}-{self.checksum:08x}"
        times = f"{self.start_ms:014}-{self.end_ms:014}"
        kind = "base" if self.is_base else "run"
        return f"{self.chain.prefix}{indices}-{checksums}-{times}.{kind}"

    @property
    def start(self) -> Moment:
        """The index and time of the earliest state that can be restored from this object, if it is a base."""
        return Moment(self.after, self.start_ms)

    @property
    def end(self) -> Moment:
        return Moment(self.last, self.end_ms)


def parse_name(name: str, url: str = "") -> BackupObject | None:
    """Return the description of the object with this name, or None if the name is not a backup object's.

    A newer format raises `StorageMismatch`: ignoring its objects would restore an older state.
    """
    if (found := _FORMAT.match(name)) and int(found[1]) > CONTINUOUS_FORMAT:
        raise StorageMismatch(
            f"the backup has objects of format {found[1]}, but this version of mosaik reads only up "
            f"to {CONTINUOUS_FORMAT}; upgrade mosaik",
            url=url,
        )
    if not (found := _NAME.fullmatch(name)):
        return None
    *ids, key, after, last, previous, checksum, start_ms, end_ms, kind = found.groups()
    group, family, cluster = ids
    if int(last) < int(after):
        return None
    return BackupObject(
        Chain(group, family, cluster, "" if key == _PLAIN else key),
        after=int(after),
        last=int(last),
        previous=int(previous, 16),
        checksum=int(checksum, 16),
        start_ms=int(start_ms),
        end_ms=int(end_ms),
        is_base=kind == "base",
    )
