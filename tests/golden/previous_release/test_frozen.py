"""What the previous release has recorded stays as it is, even if ``make golden`` is run."""

import pytest

from tests.golden import RECORDED
from tests.golden.previous_release.releases import PREVIOUS, git, require_previous


@pytest.mark.parametrize("name", ["messages.txt", "frames.txt", "fields.txt"])
def test_listing_of_a_format_keeps_every_sample_of_the_previous_release(name: str) -> None:
    require_previous()
    previous = git("show", f"{PREVIOUS}:tests/golden/recorded/{name}").splitlines()
    current = {*(RECORDED / name).read_text("utf-8").splitlines()}
    assert [line for line in previous if line not in current and not line.startswith("# ")] == []


def test_stores_and_archives_of_the_previous_release_are_unchanged() -> None:
    require_previous()
    paths = "tests/golden/recorded/release-*", "tests/storage/golden/release-*"
    assert git("diff", "--name-only", "--diff-filter=a", PREVIOUS, "--", *paths) == ""
