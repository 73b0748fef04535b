"""What the previous release has recorded stays as it is, even if ``make golden`` is run."""

import re
from typing import Any, cast

import msgspec
import pytest
from msgspec import msgpack

from mosaik.consensus.messages import Envelope
from mosaik.encoding.codec import PlainCodec
from mosaik.primitives.membership import Configuration
from mosaik.replica.bonds.wire import Raft, SnapshotAvailable, StatusReply, StatusRequest
from mosaik.replica.identity.credential import Claims
from mosaik.services.server.operator_protocol import OperatorRequest
from mosaik.services.server.wire import Replies, Welcome
from mosaik.services.status import GroupReport, Histogram
from mosaik.storage.backup.format import LogHeader
from mosaik.storage.framework.format.metadata import LogMetadata
from mosaik.storage.snapshots.format import Header
from tests.golden import RECORDED
from tests.golden.messages import show
from tests.golden.previous_release.releases import PREVIOUS, git, require_previous

_WITH_GROUP_SETTINGS = (
    Configuration,
    Envelope,
    Header,
    LogHeader,
    LogMetadata,
    Raft,
    SnapshotAvailable,
)
#: The optional fields that have been appended since, with their defaults. The previous release skips them.
APPENDED: dict[type[msgspec.Struct], list[str]] = {
    **{each: [", dropped_voters=0"] for each in _WITH_GROUP_SETTINGS},
    **{each: [", is_loaded=None, is_stranded=False"] for each in (Replies, Welcome)},
    GroupReport: [", unconnected=[], is_foreign=False", f", queue_latency={show(Histogram())}"],
    Claims: [],  # Nothing is appended, but a new role has taken the place of another in the samples.
    OperatorRequest: [", known_notices=[]"],
    StatusReply: [", unconnected=[]"],
    StatusRequest: ["wants_notices=False"],
}
#: The protocols of 0.12, which the previous release lists only to refuse them, and a key in 0.14's tables.
REMOVED = {
    '"mosaik/clients/2"',
    '"mosaik/operator/2"',
    '"mosaik/streams/2"',
    r'b"mosaik.storage.Storage\0\0"',
}
#: The file stores that had the format of 0.14, and their archives. They were converted by 0.15, or deleted.
_UNCONVERTED = r"release-0\.1[34]\.tar|release-0\.1[234]/(encrypted/)?(sqlite\.db|lmdb/|rocksdb/)"


def begins_with(new: Any, old: Any) -> bool:
    """Return True if two decoded messages differ only by further items at the ends of arrays and maps."""
    if isinstance(old, dict):
        return begins_with([*new.items()], [*cast("dict[object, object]", old).items()])
    if not isinstance(old, list | tuple):
        return bool(new == old)
    items = cast("list[object]", old)
    return len(new) >= len(items) and all(map(begins_with, new, items))


def is_extended(sample: str) -> bool:
    """Return True if a sample is read and written as before, but for the `APPENDED` fields."""
    digits, _, meaning = sample.partition(" ")
    for cls, fields in APPENDED.items():
        if meaning.startswith(f"{cls.__name__}("):
            codec, old = PlainCodec[Any](cls), bytes.fromhex(digits)
            value = codec.decode(old)
            is_kept = begins_with(msgpack.decode(codec.encode(value)), msgpack.decode(old))
            shown = show(value)
            for each in fields:
                shown = shown.replace(f"{each})", ")")
            return is_kept and shown == meaning
    return False


@pytest.mark.parametrize("name", ["messages.txt", "frames.txt", "fields.txt"])
def test_listing_of_a_format_keeps_every_sample_of_the_previous_release(name: str) -> None:
    require_previous()
    listing = git("show", f"{PREVIOUS}:tests/golden/recorded/{name}")
    previous = [line for line in listing.splitlines() if line not in REMOVED]
    current = {*(RECORDED / name).read_text("utf-8").splitlines()}
    lost = [line for line in previous if line not in current and not line.startswith("# ")]
    assert [line for line in lost if not is_extended(line)] == []


def test_stores_and_archives_of_the_previous_release_are_unchanged() -> None:
    require_previous()
    paths = "tests/golden/recorded/release-*", "tests/storage/golden/release-*"
    # Git would take this release's new files for renamed ones of a release that is no longer opened.
    options = "--name-only", "--no-renames", "--diff-filter=a"
    changed = git("diff", *options, PREVIOUS, "--", *paths).split()
    assert [each for each in changed if not re.search(_UNCONVERTED, each)] == []
