"""What a release has recorded stays as it is, even if ``make golden`` is run."""

from typing import Any, cast

import msgspec
import pytest
from msgspec import msgpack

from mosaik.consensus.messages import Envelope
from mosaik.encoding.codec import PlainCodec
from mosaik.protocol.reports.group import GroupReport
from mosaik.replica.bonds.wire import Goodbye, Raft
from tests.golden import IS_DEVELOPMENT, RECORDED, RELEASE
from tests.golden.messages import show
from tests.golden.previous_release.releases import COMMITS, PREVIOUS, git, require_previous

#: The optional fields that have been appended since, with their defaults. The previous release skips them.
#: They are listed by the type of the samples that hold them.
APPENDED: dict[type[msgspec.Struct], list[str]] = {
    Goodbye: [", failure=''"],
    GroupReport: [", is_local=False"],
    Raft: [", awaits_listed=False"],
    Envelope: [", awaits_listed=False"],
}


def begins_with(new: Any, old: Any) -> bool:
    """Return True if two decoded messages differ only by further items at the ends of arrays and maps."""
    if isinstance(old, dict):
        return begins_with([*new.items()], [*cast("dict[object, object]", old).items()])
    if not isinstance(old, list | tuple):
        return bool(new == old)
    items = cast("list[object]", old)
    return len(new) >= len(items) and all(map(begins_with, new, items, strict=False))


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


#: The optional fields that documents with named fields have gained since. The previous release skips them.
NAMED_ADDITIONS: list[str] = []


@pytest.mark.parametrize("name", ["messages.txt", "frames.txt", "fields.txt"])
def test_listing_of_a_format_keeps_every_sample_of_the_previous_release(name: str) -> None:
    require_previous()
    listing = git("show", f"{PREVIOUS}:tests/golden/recorded/{name}")
    previous = listing.splitlines()
    current = {*(RECORDED / name).read_text("utf-8").splitlines()}
    current |= {line.replace(f"{each})", ")") for line in current for each in NAMED_ADDITIONS}
    lost = [line for line in previous if line not in current and not line.startswith("# ")]
    assert [line for line in lost if not is_extended(line)] == []


@pytest.mark.parametrize("version", COMMITS)
def test_stores_and_archives_are_those_that_their_release_recorded(version: str) -> None:
    require_previous()
    paths = [
        f"tests/golden/recorded/release-{version}.*",
        f"tests/storage/golden/release-{version}",
    ]
    if version == "0.14":  # The first release that had these.
        paths += ["tests/golden/recorded/plain-layout-*", "tests/golden/recorded/converted.*"]
    assert git("ls-tree", "--name-only", COMMITS[version], paths[1])
    assert git("diff", "--name-only", COMMITS[version], "--", *paths).split() == []


def test_every_recorded_release_has_its_commit() -> None:
    recorded = {each.name.removesuffix(".tar.xz") for each in RECORDED.glob("release-*")}
    # A release learns its own commit only afterwards, and the data of 0.12 is refused.
    unknown = {"release-0.12", *(() if IS_DEVELOPMENT else [RELEASE])}
    assert recorded - unknown == {f"release-{each}" for each in COMMITS}
