"""The end marker, which shows whether a listing of a continuous backup has reached its end.

Theory of operation
-------------------
Only the listing says where a backup ends, so a listing that ends early looks like a shorter, healthy backup.
SeaweedFS 4.18 gives such listings in a bucket with versioning. The members therefore store one empty object
whose name sorts after those of all bases and runs. If that marker can be read but is not listed, the listing
has ended early. A reader needs no right to write for this check.

The marker belongs to no group, and mosaik never deletes it. mosaik 0.15 ignores it like any other file, and
writes none. The marker proves nothing about a listing that leaves out names in its middle. The names of the
objects show that as a gap.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from enum import Enum, auto
from typing import Final

from mosaik.errors import SnapshotUnavailable
from mosaik.storage.snapshots.contract import ReadUnanswered
from mosaik.storage.snapshots.stalls import StallWatch

#: The names of bases and runs begin with a hex digit.
END_MARKER: Final = "zz-end-of-backup"


class ListingEnd(Enum):
    """What the end marker says about a listing."""

    VERIFIED = auto()
    #: The backup has no marker, so the listing may or may not be complete.
    UNMARKED = auto()
    EARLY = auto()


class ShortListing(SnapshotUnavailable):
    """The error for a listing of a backup that has ended early. ``advice`` is a further remedy."""

    def __init__(self, url: str, advice: str = "") -> None:
        super().__init__(
            "the server's listing of the backup ends early, so the newest objects may be hidden. SeaweedFS "
            "4.18 does that in a bucket with versioning. Test the server with `mosaik storage check`, and "
            f"give the members a [backup] url that passes{advice}",
            url=url,
        )


def describe_unmarked(url: str) -> str:
    """Return the note for an operator who relies on the listing of a backup that has no end marker."""
    return (
        f"the end of the backup is unverified: {url} has no readable end marker, as mosaik 0.15 wrote "
        "none. If the server ends its listings early, newer objects are hidden. `mosaik storage check` "
        "tests an S3 server for that"
    )


async def list_to_end(
    list_names: Callable[[], Awaitable[list[str]]], watch: StallWatch
) -> tuple[list[str], ListingEnd]:
    """Return the names from ``list_names``, which lists the store of ``watch``, and how that listing ends."""
    names = await watch.wait(list_names())
    if END_MARKER not in names:
        if not await _has_marker(watch):
            return names, ListingEnd.UNMARKED
        names = await watch.wait(list_names())  # The marker may be newer than the first listing.
    return names, ListingEnd.VERIFIED if END_MARKER in names else ListingEnd.EARLY


async def put_marker(watch: StallWatch) -> None:
    """Store the end marker in the store of ``watch``."""

    async def empty() -> AsyncGenerator[bytes]:
        yield b""

    await watch.put(END_MARKER, empty())


async def _has_marker(watch: StallWatch) -> bool:
    try:
        async with aclosing(watch.get(END_MARKER)) as blocks:
            await anext(blocks, None)
    except ReadUnanswered:
        raise
    except SnapshotUnavailable:  # The protocol has no other error for a missing object.
        return False
    return True
